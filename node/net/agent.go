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
	"k8s.io/client-go/tools/clientcmd"
	cloudproviderapi "k8s.io/cloud-provider/api"

	"github.com/mootkube/moot/node/net/firewall"
	"github.com/mootkube/moot/node/net/host"
	"github.com/mootkube/moot/node/net/wireguard"
	"github.com/mootkube/moot/sched/loadbalancer"
)

const (
	settle   = 50 * time.Millisecond // changes within this time are handled as one
	resync   = 30 * time.Second      // everything is compared at least this often
	retry    = 2 * time.Second       // after something could not be set
	waitLong = 10 * time.Second      // a node without a pod network for this long is worth a line
)

// Network is what a node's pods live in.
type Network struct {
	PodCIDRs []netip.Prefix // the node's own
	Gateways []netip.Addr   // of each, on this node; DNS listens there
}

// Agent keeps one node's pod network.
type Agent struct {
	cfg    Config
	client kubernetes.Interface

	networks atomic.Pointer[map[string][]netip.Prefix]

	// The rest is the loop's.
	told     string              // the last message on the Node
	moving   bool                // pods may have addresses of networks given up
	faraway  map[netip.Addr]way  // how nodes were reached when last known
	guarded  string              // what the guard holds
	cleared  bool                // nothing of another mode is left
	warnings map[string][]string // what the administrator should look at, by subject

	encryptor *encryptor
}

// New returns an agent. It starts nothing.
func New(cfg Config) (*Agent, error) {
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("check network settings: %w", err)
	}
	rest, err := clientcmd.BuildConfigFromFlags("", cfg.Kubeconfig)
	if err != nil {
		return nil, fmt.Errorf("read network kubeconfig: %w", err)
	}
	rest.ContentType = "application/vnd.kubernetes.protobuf"
	rest.AcceptContentTypes = rest.ContentType + ",application/json"
	client, err := kubernetes.NewForConfig(rest)
	if err != nil {
		return nil, fmt.Errorf("build network client: %w", err)
	}
	a := &Agent{cfg: cfg, client: client, moving: true, faraway: map[netip.Addr]way{}}
	a.encryptor = newEncryptor(&a.cfg)
	return a, nil
}

// Run keeps the network until ctx ends, and then returns nil. ready, which may
// be nil, is called when the node has a pod network and the plugin is
// configured, and again when it has another one. What was set stays when Run
// returns, for the pods that run on.
func (a *Agent) Run(ctx context.Context, ready func(Network)) error {
	trigger := make(chan struct{}, 1)
	poke := func() {
		select {
		case trigger <- struct{}{}:
		default: // one is waiting already, and will see this change too
		}
	}
	factory := informers.NewSharedInformerFactoryWithOptions(a.client, 0, informers.WithTransform(slimNode))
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
		// What was written before serves until the node's pod network is known again.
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

// loop reconciles on every trigger, and now and then without one.
func (a *Agent) loop(ctx context.Context, nodes listers.NodeLister, trigger <-chan struct{}, ready func(Network)) error {
	timer := time.NewTimer(0)
	defer timer.Stop()
	started, told := time.Now(), ""
	warned, pending := false, false
	var said Network
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-trigger:
			if !pending { // not again: a steady stream of changes must not put it off for ever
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
			if told != err.Error() { // the same again every few seconds says nothing new
				a.cfg.Log.Warn("pod network not as it should be, trying again", "err", err)
			}
			told = err.Error()
			timer.Reset(retry)
		case len(network.PodCIDRs) == 0:
			if !warned && time.Since(started) > waitLong {
				warned = true
				a.cfg.Log.Warn("node has no pod network yet: its kubelet has not registered it, or no network is free")
			}
			timer.Reset(waitLong)
			continue
		default:
			told = ""
			timer.Reset(resync)
		}
		if ready != nil && len(network.PodCIDRs) > 0 && !slices.Equal(network.PodCIDRs, said.PodCIDRs) {
			a.cfg.Log.Info("pod network ready", "podCIDRs", network.PodCIDRs, "gateways", network.Gateways)
			ready(network)
			said = network
		}
	}
}

// reconcile makes host and plugin match the Nodes. The network it returns is
// usable even when there is an error: then traffic does not get everywhere.
func (a *Agent) reconcile(ctx context.Context, nodes listers.NodeLister) (Network, error) {
	list, err := nodes.List(labels.Everything())
	if err != nil {
		return Network{}, fmt.Errorf("list nodes: %w", err)
	}
	peers := make([]peer, 0, len(list))
	for _, n := range list {
		peers = append(peers, peerOf(n))
	}
	claimed := a.claimNetworks(ctx, list, peers)
	networks := networksOf(peers, a.cfg.Mode)
	a.networks.Store(&networks)
	protects, unprotected := a.encrypt(ctx, peers)
	plan := a.terrain(protects).plan(peers)
	for _, c := range plan.clashes {
		if c.lost != a.cfg.NodeName {
			a.cfg.Log.Warn("two nodes claim one pod network, the older has it until the younger takes another", "cidr", c.cidr, "winner", c.winner, "loser", c.lost)
		}
	}
	if len(plan.own) == 0 {
		return Network{}, claimed
	}
	network := Network{PodCIDRs: plan.own}
	if a.cfg.Mode == ModeNone {
		network.Gateways = a.cfg.NodeIPs // there is no other address that is ours
		if !a.cleared {
			if err := Cleanup(ctx, a.cfg); err != nil {
				return network, errors.Join(claimed, err)
			}
			a.cleared = true
		}
		return network, claimed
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
	// Not being able to reach other nodes' pods does not keep one's own from
	// running.
	errs := []error{
		claimed, unprotected, a.connect(plan), a.encryptNodeTraffic(ctx, plan.own, peers, protects),
		host.Masquerade(plan.own, a.cfg.ClusterCIDRs), a.shield(ctx, plan.own), a.restorePorts(), a.openFirewall(ctx),
	}
	if err := a.writeConflist(plan); err != nil {
		return Network{}, err
	}
	moved := a.remakePods(ctx, plan.own)
	if err := errors.Join(errs...); err != nil {
		return network, err
	}
	return network, moved
}

// Networks tells for each node where it and its pods have their addresses, as
// far as that is known yet. What it returns must not be changed.
func (a *Agent) Networks() map[string][]netip.Prefix {
	if networks := a.networks.Load(); networks != nil {
		return *networks
	}
	return nil
}

// Encrypted tells to whose pods this node encrypts; nil if it does not, or not yet.
func (a *Agent) Encrypted() *Encrypted { return a.encryptor.report.Load() }

// shield keeps pods from the port by which members exchange the cluster's state.
func (a *Agent) shield(ctx context.Context, own []netip.Prefix) error {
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
	return host.Shield(own, a.cfg.ClusterCIDRs, port, ports)
}

// encrypt says for each node whether packets to its pods are encrypted. While that cannot
// be told, all stays as it is.
func (a *Agent) encrypt(ctx context.Context, nodes []peer) (map[string]protection, error) {
	if !a.cfg.encrypts() {
		return nil, a.encryptor.device.Remove()
	}
	protects := map[string]protection{}
	connections, err := a.encryptor.sync(ctx, nodes)
	switch {
	case errors.Is(err, wireguard.ErrUnsupported):
		a.warn("encryption", []string{"packets between pods of different nodes are not encrypted: " + err.Error()})
		return nil, nil
	case err != nil:
		err = fmt.Errorf("encrypt what goes to other nodes: %w", err)
		a.warn("encryption", []string{err.Error()})
	default:
		a.warn("encryption", warningsOf(connections))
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

// followMembers pokes when members come, go or change their keys.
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

func (a *Agent) terrain(protects map[string]protection) terrain {
	return terrain{self: a.cfg.NodeName, mode: a.cfg.Mode, underlay6: a.cfg.local().Is6(), ways: a.way, protects: protects}
}

// way tells how another node is reached. While there is no way at all it is
// what it was before: a cable that is pulled for a moment changes nothing.
func (a *Agent) way(ip netip.Addr) way {
	if w, known := wayTo(ip); known {
		a.faraway[ip] = w
	}
	return a.faraway[ip]
}

// connect makes overlay and routes what the plan says. The overlay is there
// only while a node is reached through it.
func (a *Agent) connect(plan routePlan) error {
	devices := encryptingDevice()
	var errs []error
	if len(plan.tunnels) == 0 {
		a.guarded = ""
		errs = append(errs, removeOverlay(), removeGuard())
	} else {
		mtu, err := a.cfg.linkMTU()
		if err != nil {
			return err
		}
		// Nothing is let in before it is known who may.
		if err := a.guard(plan.members); err != nil {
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

func (a *Agent) guard(members []netip.Addr) error {
	want := fmt.Sprint(members, a.cfg.OverlayPort)
	if _, there, err := hasGuard(); err != nil || there && a.guarded == want {
		return err
	}
	if err := syncGuard(members, a.cfg.OverlayPort); err != nil {
		return err
	}
	a.guarded = want
	return nil
}

// linkMTU is the MTU outside the overlay.
func (c *Config) linkMTU() (int, error) {
	if c.MTU != 0 {
		return c.MTU, nil
	}
	return mtuOf(c.local())
}

// podMTU is what pods' interfaces can have for their packets to get to all other nodes.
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

// writeConflist configures the plugin. Packets of pods' interfaces fit through the
// devices to other nodes; those that were made before there was one are told by the
// kernel what fits, as any router tells it.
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
	a.warn("CNI", unused)
	return err
}

// watchRoutes pokes when routes come and go: the kernel drops those of an
// interface that goes down, a restart of the host's network service takes the
// gateway address, and with an interface that comes up a route that was refused
// before may do.
func (a *Agent) watchRoutes(ctx context.Context, poke func()) error {
	updates := make(chan netlink.RouteUpdate, 64)
	err := netlink.RouteSubscribeWithOptions(updates, ctx.Done(), netlink.RouteSubscribeOptions{
		ErrorCallback: func(err error) {
			if ctx.Err() == nil {
				a.cfg.Log.Warn("routing changes not seen, comparing periodically", "err", err)
			}
		},
	})
	if err != nil {
		return fmt.Errorf("watch routing table: %w", err)
	}
	for update := range updates { // closed when ctx ends
		if update.Type == unix.RTM_DELROUTE || update.Protocol != routeProtocol {
			poke() // anything but a route that we set
		}
	}
	<-ctx.Done()
	return nil
}

// slimNode drops what the agent never reads before it is cached.
func slimNode(obj any) (any, error) {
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

// Cleanup takes back what an agent set on this host: routes, the overlay with
// its table, the gateway address, firewall rules and the plugin's configuration.
// Pods must be gone, or have another plugin's network.
func Cleanup(ctx context.Context, cfg Config) error {
	errs := []error{syncRoutes(mainTable, routePlan{}, nil), routeNodes(nil), removeOverlay(), removeLink(WireGuardLink), removeGuard(), setGateway(cfg.ClusterCIDRs, nil), host.Clear(),
		firewall.Clear(ctx), cfg.emptyRuntimeConfDir("")}
	if err := os.Remove(cfg.CNIConfFile); err != nil && !errors.Is(err, os.ErrNotExist) {
		errs = append(errs, fmt.Errorf("remove CNI configuration: %w", err))
	}
	return errors.Join(errs...)
}
