package net

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes"
	listers "k8s.io/client-go/listers/core/v1"
	"k8s.io/client-go/tools/cache"
	cloudproviderapi "k8s.io/cloud-provider/api"

	"github.com/mootkube/moot/gossip/wake"
	"github.com/mootkube/moot/node/health"
	"github.com/mootkube/moot/node/net/firewall"
	"github.com/mootkube/moot/node/net/host"
	"github.com/mootkube/moot/node/net/wireguard"
	"github.com/mootkube/moot/sched/kube"
	"github.com/mootkube/moot/sched/loadbalancer"
)

const (
	settle   = 50 * time.Millisecond // changes within this time are batched
	resync   = 30 * time.Second      // interval of the full resync
	retry    = 2 * time.Second       // delay after a failed sync
	waitLong = 10 * time.Second      // warn if the node has no pod network for this long
)

// Network describes a node's pod network.
type Network struct {
	PodCIDRs []netip.Prefix // this node's pod networks
	Gateways []netip.Addr   // one per pod network; DNS listens there
}

// Agent maintains one node's pod network.
type Agent struct {
	cfg    Config
	client kubernetes.Interface

	networks atomic.Pointer[map[string][]netip.Prefix]

	// Only the loop uses the fields below.
	lastMessage string                  // message of the last Event on the Node
	moving      bool                    // pods may still have addresses from a previous pod network
	lastPaths   map[netip.Addr]nodePath // last known path to each node
	filtered    string                  // members and port that the overlay filter allows
	cleared     bool                    // the leftovers of other modes have been removed
	problems    problems

	encryptor *encryptor
}

// New returns an agent. It starts nothing.
func New(cfg Config) (*Agent, error) {
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("check network settings: %w", err)
	}
	client, err := kube.Client(cfg.Kubeconfig)
	if err != nil {
		return nil, err
	}
	a := &Agent{cfg: cfg, client: client, moving: true, lastPaths: map[netip.Addr]nodePath{}}
	a.encryptor = newEncryptor(&a.cfg)
	return a, nil
}

// Run maintains the network until ctx ends, and then returns nil. ready may be nil. It is called
// when the node has a pod network and the CNI plugin is configured, and again when the network
// changes. The host's configuration stays when Run returns, because pods keep running.
func (a *Agent) Run(ctx context.Context, ready func(Network)) error {
	trigger := wake.New()
	poke := trigger.Fire
	factory := informers.NewSharedInformerFactoryWithOptions(a.client, 0, informers.WithTransform(trimNode))
	nodes := factory.Core().V1().Nodes()
	if _, err := nodes.Informer().AddEventHandler(cache.ResourceEventHandlerFuncs{
		AddFunc: func(any) { poke() },
		UpdateFunc: func(before, after any) {
			if nodeChanged(before, after) {
				poke()
			}
		},
		DeleteFunc: func(any) { poke() },
	}); err != nil {
		return fmt.Errorf("watch nodes: %w", err)
	}
	if a.cfg.Mode != ModeNone {
		// Use the previous configuration until the node's pod network is known again.
		if err := a.applyConflist(); err != nil && !errors.Is(err, os.ErrNotExist) {
			return err
		}
	}
	group, ctx := errgroup.WithContext(ctx)
	factory.Start(ctx.Done())
	defer factory.Shutdown()
	group.Go(func() error { return a.watchRoutes(ctx, poke) })
	group.Go(func() error { return a.watchFirewall(ctx, poke) })
	group.Go(func() error { return a.encryptor.watch(ctx, poke) })
	group.Go(func() error { return a.followMembers(ctx, poke) })
	group.Go(func() error {
		if !cache.WaitForCacheSync(ctx.Done(), nodes.Informer().HasSynced) {
			return nil
		}
		return a.loop(ctx, nodes.Lister(), trigger, ready)
	})
	return group.Wait()
}

// loop reconciles on every trigger, and periodically.
func (a *Agent) loop(ctx context.Context, nodes listers.NodeLister, trigger <-chan struct{}, ready func(Network)) error {
	timer := time.NewTimer(0)
	defer timer.Stop()
	started, lastMessage := time.Now(), ""
	warned, pending := false, false
	var reported Network
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-trigger:
			if !pending { // a steady stream of changes must not delay the sync forever
				timer.Reset(settle)
			}
			pending = true
			continue
		case <-timer.C:
			pending = false
		}
		network, err := a.reconcile(ctx, nodes)
		switch {
		case errors.Is(err, errMoving):
			timer.Reset(retry)
		case err != nil:
			if lastMessage != err.Error() { // log a repeated error only once
				a.cfg.Log.Warn("cannot configure the pod network, retrying", "err", err)
			}
			lastMessage = err.Error()
			timer.Reset(retry)
		case len(network.PodCIDRs) == 0:
			if !warned && time.Since(started) > waitLong {
				warned = true
				a.cfg.Log.Warn("node has no pod network yet: its kubelet has not registered it, or no network is free")
			}
			timer.Reset(waitLong)
			continue
		default:
			lastMessage = ""
			timer.Reset(resync)
		}
		if ready != nil && len(network.PodCIDRs) > 0 && !slices.Equal(network.PodCIDRs, reported.PodCIDRs) {
			a.cfg.Log.Info("pod network ready", "podCIDRs", network.PodCIDRs, "gateways", network.Gateways)
			ready(network)
			reported = network
		}
	}
}

// reconcile makes the host and the CNI configuration match the Nodes. The returned network is
// usable even with an error, but then some destinations are unreachable.
func (a *Agent) reconcile(ctx context.Context, nodes listers.NodeLister) (Network, error) {
	list, err := nodes.List(labels.Everything())
	if err != nil {
		return Network{}, fmt.Errorf("list nodes: %w", err)
	}
	peers := make([]peer, 0, len(list))
	for _, n := range list {
		peers = append(peers, peerOf(n))
	}
	assignErr := a.assignPodCIDRs(ctx, list, peers)
	networks := networksOf(peers, a.cfg.Mode)
	a.networks.Store(&networks)
	protects, encryptErr := a.encrypt(ctx, peers)
	plan := a.planner(protects).plan(peers)
	for _, c := range plan.conflicts {
		if c.lost != a.cfg.NodeName {
			a.cfg.Log.Warn("two nodes have the same pod network; the older keeps it and the younger will take another", "cidr", c.cidr, "winner", c.winner, "loser", c.lost)
		}
	}
	if len(plan.own) == 0 {
		return Network{}, assignErr
	}
	network := Network{PodCIDRs: plan.own}
	if a.cfg.Mode == ModeNone {
		network.Gateways = a.cfg.NodeIPs // Moot owns no other address in this mode
		if !a.cleared {
			if err := Cleanup(ctx, a.cfg); err != nil {
				return network, errors.Join(assignErr, err)
			}
			a.cleared = true
		}
		return network, assignErr
	}
	for _, cidr := range plan.own {
		if err := host.Forward(cidr.Addr().Is6()); err != nil {
			return Network{}, err
		}
		network.Gateways = append(network.Gateways, gatewayOf(cidr))
	}
	if err := setGateway(a.cfg.ClusterCIDRs, network.Gateways); err != nil {
		return Network{}, err
	}
	// Local pods can run even if other nodes' pods are unreachable.
	errs := []error{
		assignErr, encryptErr, a.connect(plan), a.encryptNodeTraffic(ctx, plan.own, peers, protects),
		host.Masquerade(plan.own, a.cfg.ClusterCIDRs), a.blockMemberPort(ctx, plan.own), a.restorePorts(), a.openFirewall(ctx),
	}
	if err := a.writeConflist(plan); err != nil {
		return Network{}, err
	}
	moved := a.evictStalePods(ctx, plan.own)
	if err := errors.Join(errs...); err != nil {
		return network, err
	}
	return network, moved
}

// Networks returns the known addresses and pod networks of each node. The caller must not modify
// the result.
func (a *Agent) Networks() map[string][]netip.Prefix {
	if networks := a.networks.Load(); networks != nil {
		return *networks
	}
	return nil
}

// Encrypted reports the state of encryption to other nodes. It is nil if encryption is off or has
// not started yet.
func (a *Agent) Encrypted() *Encrypted { return a.encryptor.report.Load() }

// blockMemberPort blocks pods from the port on which members exchange the cluster's state.
func (a *Agent) blockMemberPort(ctx context.Context, own []netip.Prefix) error {
	if a.cfg.Members == nil {
		return nil
	}
	members, err := a.cfg.Members(ctx)
	if err != nil {
		return fmt.Errorf("list members: %w", err)
	}
	port, ports := 0, make([]netip.AddrPort, 0, len(members))
	for _, m := range members {
		ports = append(ports, m.Port)
		if m.Name == a.cfg.NodeName {
			port = int(m.Port.Port())
		}
	}
	return host.BlockMemberPorts(own, a.cfg.ClusterCIDRs, port, ports)
}

// encrypt returns for each node whether packets to its pods are encrypted. While that is undecided,
// the existing routes stay.
func (a *Agent) encrypt(ctx context.Context, nodes []peer) (map[string]protection, error) {
	if !a.cfg.encrypts() {
		return nil, a.encryptor.device.Remove()
	}
	protects := map[string]protection{}
	connections, err := a.encryptor.sync(ctx, nodes)
	a.warn(health.PeerNotEncrypted, warningsOf(connections))
	switch {
	case errors.Is(err, wireguard.ErrUnsupported):
		a.warn(health.EncryptionFails, []string{"packets between pods of different nodes are not encrypted: " + err.Error()})
		return nil, nil
	case err != nil:
		err = fmt.Errorf("encrypt traffic to other nodes: %w", err)
		a.warn(health.EncryptionFails, []string{err.Error()})
	default:
		a.warn(health.EncryptionFails, nil)
	}
	for _, n := range nodes {
		if connections == nil {
			protects[n.name] = undecided
		}
	}
	for _, c := range connections {
		protects[c.Name] = c.protection
	}
	return protects, err
}

// followMembers calls poke when members join, leave, return or change their keys.
func (a *Agent) followMembers(ctx context.Context, poke func()) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-a.cfg.MembersChanged:
			poke()
		}
	}
}

func (a *Agent) planner(protects map[string]protection) planner {
	return planner{self: a.cfg.NodeName, mode: a.cfg.Mode, underlay6: a.cfg.local().Is6(), paths: a.pathTo, protects: protects}
}

// pathTo returns how another node is reached. While there is no route it returns the last known
// path, so a briefly unplugged cable changes nothing.
func (a *Agent) pathTo(ip netip.Addr) nodePath {
	if w, known := lookUpPath(ip); known {
		a.lastPaths[ip] = w
	}
	return a.lastPaths[ip]
}

// connect applies the plan's overlay and routes. The overlay exists only while some node is reached
// through it.
func (a *Agent) connect(plan routePlan) error {
	devices := encryptingDevice()
	var errs []error
	if len(plan.tunnels) == 0 {
		a.filtered = ""
		errs = append(errs, removeOverlay(), removeOverlayFilter())
	} else {
		mtu, err := a.cfg.linkMTU()
		if err != nil {
			return err
		}
		// Install the filter before the overlay accepts packets.
		if err := a.filterOverlay(plan.members); err != nil {
			return err
		}
		o := overlay{local: a.cfg.local(), port: a.cfg.OverlayPort, mtu: mtu - overhead(a.cfg.local().Is6())}
		for _, cidr := range plan.own {
			o.gateways = append(o.gateways, gatewayOf(cidr))
		}
		index, err := o.sync(plan.tunnels)
		if index == 0 {
			return err
		}
		devices[byOverlay] = index
		errs = append(errs, err)
	}
	return errors.Join(append(errs, syncRoutes(mainTable, plan, devices))...)
}

func (a *Agent) filterOverlay(members []netip.Addr) error {
	want := fmt.Sprint(members, a.cfg.OverlayPort)
	if _, there, err := hasOverlayFilter(); err != nil || there && a.filtered == want {
		return err
	}
	if err := syncOverlayFilter(members, a.cfg.OverlayPort); err != nil {
		return err
	}
	a.filtered = want
	return nil
}

// linkMTU is the MTU outside the overlay.
func (c *Config) linkMTU() (int, error) {
	if c.MTU != 0 {
		return c.MTU, nil
	}
	return mtuOf(c.local())
}

// podMTU returns the largest MTU with which packets of pods reach all other nodes.
func (a *Agent) podMTU(plan routePlan) (int, error) {
	mtu, err := a.cfg.linkMTU()
	least := mtu
	if len(plan.tunnels) > 0 {
		least -= overhead(a.cfg.local().Is6())
	}
	if device, missing := netlink.LinkByName(WireGuardLink); missing == nil {
		least = min(least, device.Attrs().MTU)
	}
	return least, err
}

// writeConflist configures the CNI plugin. New pods get an MTU that fits the interfaces to other
// nodes. Older pods learn it through path MTU discovery.
func (a *Agent) writeConflist(plan routePlan) error {
	mtu, err := a.podMTU(plan)
	if err != nil {
		return err
	}
	version := cniVersion
	if a.cfg.sharesConfDir() {
		version = oldCNIVersion
	}
	conf, err := buildConflist(version, plan.own, a.cfg.ClusterCIDRs, mtu, a.cfg.CNIDataDir, a.cfg.PolicySocket)
	if err != nil {
		return err
	}
	if err := replaceFile(a.cfg.CNIConfFile, conf); err != nil {
		return fmt.Errorf("write CNI configuration: %w", err)
	}
	return a.applyConflist()
}

// applyConflist hands the configuration to the container runtime.
func (a *Agent) applyConflist() error {
	unused, err := a.cfg.chooseConflist()
	for i, file := range unused {
		unused[i] = file + " configures another pod network and is not used; delete it unless another program needs it"
		if a.cfg.sharesConfDir() {
			unused[i] = file + " configures another pod network, which the container runtime may give to pods; delete it, or rename it to come after " + filepath.Base(a.cfg.CNIConfFile)
		}
	}
	a.warn(health.OtherPodNetwork, unused)
	return err
}

// watchRoutes calls poke when routes change. The kernel deletes the routes of an interface that
// goes down, a restart of the host's network service removes the gateway address, and a route that
// failed may work once an interface is up.
func (a *Agent) watchRoutes(ctx context.Context, poke func()) error {
	updates := make(chan netlink.RouteUpdate, 64)
	err := netlink.RouteSubscribeWithOptions(updates, ctx.Done(), netlink.RouteSubscribeOptions{
		ErrorCallback: func(err error) {
			if ctx.Err() == nil {
				a.cfg.Log.Warn("cannot watch routes, checking periodically instead", "err", err)
			}
		},
	})
	if err != nil {
		return fmt.Errorf("watch routing table: %w", err)
	}
	for update := range updates { // closed when ctx ends
		if update.Type == unix.RTM_DELROUTE || update.Protocol != routeProtocol {
			poke() // any change except a route that the agent added
		}
	}
	<-ctx.Done()
	return nil
}

// trimNode drops the fields that the agent never reads before the Node is cached.
func trimNode(obj any) (any, error) {
	if node, ok := obj.(*corev1.Node); ok {
		own, ok := node.Annotations[cloudproviderapi.AnnotationAlphaProvidedIPAddr]
		node.ManagedFields, node.Annotations, node.Labels = nil, nil, nil
		if ok {
			node.Annotations = map[string]string{cloudproviderapi.AnnotationAlphaProvidedIPAddr: own}
		}
		node.Status = corev1.NodeStatus{Addresses: node.Status.Addresses}
	}
	return obj, nil
}

func nodeChanged(before, after any) bool {
	b, ok1 := before.(*corev1.Node)
	n, ok2 := after.(*corev1.Node)
	if !ok1 || !ok2 {
		return true
	}
	return !slices.Equal(b.Spec.PodCIDRs, n.Spec.PodCIDRs) || b.Spec.PodCIDR != n.Spec.PodCIDR ||
		!slices.Equal(loadbalancer.NodeAddresses(b), loadbalancer.NodeAddresses(n))
}

// Cleanup removes what an agent set up on this host: routes, the overlay and its filter, the
// gateway address, firewall rules and the CNI configuration. Pods must be gone or use another CNI
// plugin.
func Cleanup(ctx context.Context, cfg Config) error {
	errs := []error{syncRoutes(mainTable, routePlan{}, nil), routeNodes(nil), removeOverlay(), removeLink(WireGuardLink), removeOverlayFilter(), setGateway(cfg.ClusterCIDRs, nil), host.Clear(),
		firewall.Clear(ctx), cfg.emptyRuntimeConfDir("")}
	if err := os.Remove(cfg.CNIConfFile); err != nil && !errors.Is(err, os.ErrNotExist) {
		errs = append(errs, fmt.Errorf("remove CNI configuration: %w", err))
	}
	return errors.Join(errs...)
}
