// Package proxy serves Services on this node. It uses the eBPF data plane (node/net/balance and
// package ebpf). Where that does not work, it uses upstream's kube-proxy in nftables mode or,
// without a usable nft, in iptables mode. kube-proxy always serves the SCTP ports.
//
// Data flow: informers for Services, EndpointSlices, ServiceCIDRs and this Node feed the mode's
// provider, which writes to the kernel. On the way, [reachabilityFilter] removes the endpoints on
// suspect and dead nodes. The kernel state outlives the process: a restart adopts it, and no
// connection is dropped.
//
// Upstream's main loop is not used. It never returns, exits the process when the Node's addresses
// change, opens ports, and sets conntrack sysctls, which fails in a network namespace. Health and
// metrics ports are off.
//
// [Proxy.Run] owns the informers and the provider's loop. kube-proxy's loop cannot be stopped and
// idles until the process ends, so call Run only once in a process.
//
// IPVS is not supported.
package proxy

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/kubernetes/scheme"
	"k8s.io/client-go/tools/events"
	"k8s.io/kubernetes/pkg/proxy"
	"k8s.io/kubernetes/pkg/proxy/config"

	"github.com/mootkube/moot/node/net/balance"
	"github.com/mootkube/moot/sched/kube"
)

// Mode selects the data plane for Services.
type Mode string

// The modes.
const (
	Auto     Mode = "auto"     // the first of the next three that works
	EBPF     Mode = "ebpf"     // needs cgroup v2 and a bpffs
	NFTables Mode = "nftables" // needs the nft binary, 1.0.1 or later
	IPTables Mode = "iptables" // needs the iptables binary
	None     Mode = "none"     // other software serves Services
)

// Modes returns all modes.
func Modes() []Mode { return []Mode{Auto, EBPF, NFTables, IPTables, None} }

// String returns the mode's name.
func (m *Mode) String() string { return string(*m) }

// Type names the values of the flag.
func (m *Mode) Type() string { return "auto|ebpf|nftables|iptables|none" }

// Set parses a mode.
func (m *Mode) Set(s string) error {
	if !slices.Contains(Modes(), Mode(s)) {
		return errors.New("must be auto, ebpf, nftables, iptables or none")
	}
	*m = Mode(s)
	return nil
}

// Config configures the proxy.
type Config struct {
	NodeName      string
	NodeIPs       []netip.Addr
	ClusterCIDRs  []netip.Prefix // pods, whose source address is kept
	Kubeconfig    string         // needs what the ClusterRole system:node-proxier grants
	PodKubeconfig string         // may read pods
	Mode          Mode

	Pins        string                         // directory on a bpffs for the pinned programs and maps
	Memory      uint64                         // bytes that the node may use; sizes the maps
	NoTCX       bool                           // as on kernels before 6.6
	XDP         bool                           // forward external traffic in the network driver
	Overlay     []string                       // interfaces of the pod network between nodes
	NodeLocal   []balance.NodeLocalService     // node-local Services, which this daemon serves itself
	Unreachable func() map[string]Reachability // returns the stalled, suspect and dead nodes, by name
	Changed     <-chan struct{}                // signals that this result may have changed

	// DeadAPIs lists the API servers of stalled and dead members. Clients that were sent to one while this
	// daemon restarted are disconnected. They need a separate list because their endpoints have no
	// node name.
	DeadAPIs func() []netip.AddrPort

	Log *slog.Logger
}

// DefaultConfig returns a configuration with the usual paths, in which all nodes are reachable.
func DefaultConfig() Config {
	return Config{
		Mode: Auto, Pins: "/sys/fs/bpf/moot",
		Unreachable: func() map[string]Reachability { return nil }, DeadAPIs: func() []netip.AddrPort { return nil },
		Log: slog.Default(),
	}
}

// Validate returns all errors in the configuration.
func (c *Config) Validate() error {
	var errs []error
	if c.NodeName == "" {
		errs = append(errs, errors.New("node name: not set"))
	}
	if len(c.NodeIPs) == 0 || len(c.ClusterCIDRs) == 0 {
		errs = append(errs, errors.New("node address or cluster CIDR: not set"))
	}
	for _, path := range []string{c.Kubeconfig, c.PodKubeconfig, c.Pins} {
		if !filepath.IsAbs(path) {
			errs = append(errs, fmt.Errorf("path %q: must be absolute", path))
		}
	}
	if !slices.Contains(Modes(), c.Mode) {
		errs = append(errs, fmt.Errorf("mode %q: must be one of %v", c.Mode, Modes()))
	}
	if c.Unreachable == nil || c.DeadAPIs == nil || c.Log == nil {
		errs = append(errs, errors.New("unreachable nodes, dead API servers or logger: not set"))
	}
	return errors.Join(errs...)
}

// Serving describes the mode in use.
type Serving struct {
	Mode Mode   `json:"mode"`
	Why  string `json:"why,omitempty"` // why a better mode is not used
}

// Proxy is a Service proxy, not yet started.
type Proxy struct {
	cfg    Config
	client kubernetes.Interface
	pods   kubernetes.Interface

	mu       sync.Mutex
	balancer *balance.Proxier // while it serves
}

// New returns a proxy. It starts nothing and changes no rule.
func New(cfg Config) (*Proxy, error) {
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("check proxy settings: %w", err)
	}
	client, err := kube.Client(cfg.Kubeconfig)
	if err != nil {
		return nil, err
	}
	pods, err := kube.Client(cfg.PodKubeconfig)
	if err != nil {
		return nil, err
	}
	return &Proxy{cfg: cfg, client: client, pods: pods}, nil
}

// Run proxies Services until ctx ends, and then returns nil. changed signals that the reachability
// of nodes may have changed. ready is called once, when all initial Services are served. Both may
// be nil. The kernel keeps its state when Run returns.
func (p *Proxy) Run(ctx context.Context, changed <-chan struct{}, ready func(Serving)) error {
	if p.cfg.Mode == None {
		removeOther(ctx, p.cfg, None)
		if ready != nil {
			ready(Serving{Mode: None})
		}
		<-ctx.Done()
		return nil
	}
	broadcaster := events.NewBroadcaster(&events.EventSinkImpl{Interface: p.client.EventsV1()})
	defer broadcaster.Shutdown()
	if err := broadcaster.StartRecordingToSinkWithContext(ctx); err != nil {
		return fmt.Errorf("record proxy events: %w", err)
	}
	plane, serving, err := p.newPlane(ctx, broadcaster.NewRecorder(scheme.Scheme, "kube-proxy"))
	if err != nil {
		return err
	}
	defer plane.close()
	removeOther(ctx, p.cfg, serving.Mode)
	var nodeLocal []types.NamespacedName
	for i := range p.cfg.NodeLocal {
		nodeLocal = append(nodeLocal, p.cfg.NodeLocal[i].Service)
	}
	provider := newReachabilityFilter(plane, plane.lost, func(pod types.NamespacedName) bool { return isUnhealthy(ctx, p.pods, pod) }, nodeLocal...)
	defer provider.stop()
	synced := newSyncWatch(func() {
		if ready != nil {
			go func() { // the plane may need a pass of its loop first
				select {
				case <-plane.ready:
					ready(serving)
				case <-ctx.Done():
				}
			}()
		}
	})
	group, ctx := errgroup.WithContext(ctx)
	provider.setUnreachable(p.cfg.Unreachable())
	stopInformers := p.startInformers(ctx, provider, synced)
	defer stopInformers()
	group.Go(func() error { return plane.run(ctx) })
	group.Go(func() error {
		var dead []netip.AddrPort
		for {
			select {
			case <-changed:
				provider.setUnreachable(p.cfg.Unreachable())
				dead = plane.disconnectNew(dead, p.cfg.DeadAPIs())
			case <-ctx.Done():
				return nil
			}
		}
	})
	return group.Wait()
}

// SetServing sets whether this daemon serves a node-local Service. When it returns, clients on this
// node go to this daemon or to other nodes accordingly. With kube-proxy it has no effect.
func (p *Proxy) SetServing(service types.NamespacedName, serving bool) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	for i := range p.cfg.NodeLocal {
		if p.cfg.NodeLocal[i].Service == service {
			p.cfg.NodeLocal[i].Serving = serving // for a plane that is not open yet
		}
	}
	if p.balancer == nil {
		return nil
	}
	return p.balancer.SetServing(service, serving)
}

// HandOver sends the clients of all node-local Services to other nodes. Call it before this daemon
// stops serving them.
func (p *Proxy) HandOver() error {
	var errs []error
	for _, service := range p.cfg.NodeLocal {
		errs = append(errs, p.SetServing(service.Service, false))
	}
	return errors.Join(errs...)
}

// startInformers feeds the proxier until ctx ends. The returned function waits until the informers
// have stopped.
func (p *Proxy) startInformers(ctx context.Context, proxier proxy.Provider, synced *syncWatch) (wait func()) {
	const resync = 15 * time.Minute
	trim := informers.WithTransform(trimManagedFields)
	plain := informers.NewSharedInformerFactoryWithOptions(p.client, resync, trim)
	services := informers.NewSharedInformerFactoryWithOptions(p.client, resync, trim,
		informers.WithTweakListOptions(func(o *metav1.ListOptions) {
			o.LabelSelector = "!service.kubernetes.io/service-proxy-name"
			o.FieldSelector = fields.OneTermNotEqualSelector("spec.clusterIP", corev1.ClusterIPNone).String()
		}))
	endpoints := informers.NewSharedInformerFactoryWithOptions(p.client, resync, trim,
		informers.WithTweakListOptions(func(o *metav1.ListOptions) {
			o.LabelSelector = "!" + corev1.IsHeadlessService
		}))
	self := informers.NewSharedInformerFactoryWithOptions(p.client, resync, trim,
		informers.WithTweakListOptions(func(o *metav1.ListOptions) {
			o.FieldSelector = fields.OneTermEqualSelector(metav1.ObjectNameField, p.cfg.NodeName).String()
		}))

	serviceConfig := config.NewServiceConfig(ctx, services.Core().V1().Services(), resync)
	serviceConfig.RegisterEventHandler(proxier)
	serviceConfig.RegisterEventHandler(synced)
	sliceConfig := config.NewEndpointSliceConfig(ctx, endpoints.Discovery().V1().EndpointSlices(), resync)
	sliceConfig.RegisterEventHandler(proxier)
	sliceConfig.RegisterEventHandler(synced)
	cidrConfig := config.NewServiceCIDRConfig(ctx, plain.Networking().V1().ServiceCIDRs(), resync)
	cidrConfig.RegisterEventHandler(proxier)
	topologyConfig := config.NewNodeTopologyConfig(ctx, self.Core().V1().Nodes(), resync)
	topologyConfig.RegisterEventHandler(proxier)

	factories := []informers.SharedInformerFactory{plain, services, endpoints, self}
	for _, f := range factories {
		f.Start(ctx.Done())
	}
	var feeders sync.WaitGroup
	feeders.Go(func() { serviceConfig.Run(ctx.Done()) })
	feeders.Go(func() { sliceConfig.Run(ctx.Done()) })
	feeders.Go(func() { cidrConfig.Run(ctx.Done()) })
	return func() {
		feeders.Wait()
		for _, f := range factories {
			f.Shutdown()
		}
	}
}

func trimManagedFields(obj any) (any, error) {
	if o, ok := obj.(metav1.Object); ok {
		o.SetManagedFields(nil)
	}
	return obj, nil
}
