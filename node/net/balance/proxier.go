package balance

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	apiequality "k8s.io/apimachinery/pkg/api/equality"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/kubernetes/pkg/proxy"
	"k8s.io/kubernetes/pkg/proxy/healthcheck"
	proxyutil "k8s.io/kubernetes/pkg/proxy/util"

	"github.com/mootkube/moot/ebpf"
	"github.com/mootkube/moot/gossip/wake"
)

const retry = time.Second // delay after a failed sync

// kernel is the part of [ebpf.Balancer] that the proxier uses.
type kernel interface {
	Apply(set map[ebpf.Frontend]ebpf.Service, gone []ebpf.Frontend) error
	Resync(want map[ebpf.Frontend]ebpf.Service) error
	Disconnect(ctx context.Context, gone []ebpf.Target) (int, error)
	ConnectedUDPBackends() ([]ebpf.Target, error)
	Expire() (int, error)
	Heartbeat(lasts time.Duration) error
	hostKernel
}

// Proxier is a proxy.Provider on an [ebpf.Balancer].
type Proxier struct {
	cfg     Config
	kernel  kernel
	kick    wake.Signal
	stepped wake.Signal

	mu           sync.Mutex // guards the fields below
	families     []*family
	objects      map[types.NamespacedName]*corev1.Service
	dirty        sets.Set[types.NamespacedName]
	all          bool // all Services must be planned again
	nodeLocals   map[types.NamespacedName]*nodeLocalState
	labels       map[string]string
	inside       []netip.Prefix // source networks of local sockets
	table        *table
	known        map[types.NamespacedName]endpoints
	toDisconnect []ebpf.Target // backends whose sockets must be destroyed
	// The kernel keeps its previous state until both informers have synced.
	servicesSynced, slicesSynced bool
	running                      bool
	err                          error // result of the last sync

	started chan struct{} // closed when all Services are in the kernel
	ready   chan struct{} // closed when the programs are also attached to the host's interfaces
}

// family holds upstream's trackers for one address family.
type family struct {
	ipv6     bool
	services *proxy.ServiceChangeTracker
	slices   *proxy.EndpointsChangeTracker
	ports    proxy.ServicePortMap
	ends     proxy.EndpointsMap
	health   healthcheck.ServiceHealthServer
}

var _ proxy.Provider = (*Proxier)(nil)

// New returns a proxier on an open balancer. It starts nothing.
func New(cfg Config, k *ebpf.Balancer) (*Proxier, error) { return newProxier(cfg, k) }

func newProxier(cfg Config, k kernel) (*Proxier, error) {
	if err := cfg.validate(); err != nil {
		return nil, err
	}
	p := &Proxier{
		cfg: cfg, kernel: k, kick: wake.New(), stepped: wake.New(), inside: slices.Clone(cfg.Pods),
		objects: map[types.NamespacedName]*corev1.Service{}, dirty: sets.New[types.NamespacedName](), all: true,
		nodeLocals: map[types.NamespacedName]*nodeLocalState{}, table: newTable(),
		known:   map[types.NamespacedName]endpoints{},
		started: make(chan struct{}), ready: make(chan struct{}),
	}
	for _, ip := range cfg.NodeIPs {
		p.inside = append(p.inside, netip.PrefixFrom(ip, ip.BitLen()))
	}
	for _, h := range cfg.NodeLocal {
		p.nodeLocals[h.Service] = &nodeLocalState{own: h.Own, addrs: cfg.NodeIPs, away: !h.Serving}
	}
	for _, f := range []corev1.IPFamily{corev1.IPv4Protocol, corev1.IPv6Protocol} {
		p.families = append(p.families, &family{
			ipv6:     f == corev1.IPv6Protocol,
			services: proxy.NewServiceChangeTracker(f, nil, nil),
			slices:   proxy.NewEndpointsChangeTracker(f, cfg.NodeName, nil, nil),
			ports:    proxy.ServicePortMap{},
			ends:     proxy.EndpointsMap{},
			health: healthcheck.NewServiceHealthServer(cfg.NodeName, cfg.Recorder,
				proxyutil.NewNodePortAddresses(f, nil), p, f),
		})
	}
	return p, nil
}

// Run applies changes until ctx ends, and then returns nil. The kernel keeps its state.
func (p *Proxier) Run(ctx context.Context) error {
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error {
		select {
		case <-p.started:
		case <-ctx.Done():
			return nil
		}
		return watchHost(ctx, p.kernel, p.cfg.Overlay, p.cfg.Log, sync.OnceFunc(func() { close(p.ready) }))
	})
	group.Go(func() error { return p.loop(ctx) })
	group.Go(func() error { return p.endConnections(ctx) })
	group.Go(func() error { return p.expireConnections(ctx) })
	group.Go(func() error { return p.sendHeartbeats(ctx) })
	return group.Wait()
}

// Ready is closed once all Services known at the start are served.
func (p *Proxier) Ready() <-chan struct{} { return p.ready }

func (p *Proxier) loop(ctx context.Context) error {
	timer := time.NewTimer(retry)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-p.kick:
		case <-timer.C:
		}
		timer.Stop()
		if err := p.step(); err != nil {
			timer.Reset(retry)
		}
		p.stepped.Fire()
	}
}

// endConnections destroys stale sockets after each step. It has a separate goroutine because it may
// scan many sockets, and Service updates must not wait for that.
func (p *Proxier) endConnections(ctx context.Context) error {
	select {
	case <-p.started:
		p.findStaleSockets()
	case <-ctx.Done():
		return nil
	}
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-p.stepped:
			p.disconnect(ctx)
		}
	}
}

// step applies pending changes. It does nothing until both informers have synced.
func (p *Proxier) step() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.running {
		return nil
	}
	return p.syncLocked()
}

// start records that one informer has synced. After the second, it runs the first sync.
func (p *Proxier) start(mark *bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	*mark = true
	if p.running || !p.servicesSynced || !p.slicesSynced {
		return
	}
	p.running = true
	_ = p.syncLocked() // logged there, and retried by the loop
	close(p.started)
	p.wake()
}

func (p *Proxier) syncLocked() error {
	first := p.all && len(p.table.plans) == 0
	p.collectChangesLocked()
	c := newChange()
	var over []ebpf.Target
	for name := range p.dirty {
		p.table.put(name, p.planLocked(name), c)
		over = append(over, p.updateEndpointsLocked(name)...)
	}
	p.toDisconnect = append(p.toDisconnect, notInUse(over, p.known)...)
	err := p.apply(first || p.err != nil, c)
	switch {
	case err != nil && (p.err == nil || p.err.Error() != err.Error()):
		p.cfg.Log.Error("cannot apply all Services, retrying", "err", err)
	case err == nil && p.err != nil:
		p.cfg.Log.Info("all Services are applied again")
	}
	p.dirty, p.all, p.err = sets.New[types.NamespacedName](), false, err
	p.syncHealthChecksLocked()
	return err
}

// apply writes the change to the kernel, or all frontends if everything is true.
func (p *Proxier) apply(everything bool, c change) error {
	if everything {
		return p.kernel.Resync(p.table.all())
	}
	if c.empty() {
		return nil
	}
	return p.kernel.Apply(c.set, slices.Collect(maps.Keys(c.gone)))
}

// collectChangesLocked reads upstream's trackers and marks the changed Services as dirty.
func (p *Proxier) collectChangesLocked() {
	for _, f := range p.families {
		p.dirty = p.dirty.Union(f.ports.Update(f.services).UpdatedServices)
		p.dirty = p.dirty.Union(f.ends.Update(f.slices).UpdatedServices)
	}
	if p.all {
		for name := range p.objects {
			p.dirty.Insert(name)
		}
	}
}

// planLocked plans all ports of a Service in both families.
func (p *Proxier) planLocked(name types.NamespacedName) servicePlan {
	svc := p.objects[name]
	if svc == nil {
		return servicePlan{}
	}
	out := servicePlan{created: svc.CreationTimestamp.Time, frontends: map[ebpf.Frontend]ebpf.Service{}}
	for _, port := range svc.Spec.Ports {
		key := proxy.ServicePortName{NamespacedName: name, Port: port.Name, Protocol: port.Protocol}
		for _, f := range p.families {
			if info := f.ports[key]; info != nil {
				at := planContext{
					node: p.cfg.NodeName, labels: p.labels, ipv6: f.ipv6, inside: p.inside, nodeLocal: p.nodeLocals[name],
					without: addressesWithout(svc, port),
				}
				maps.Copy(out.frontends, plan(key, info, f.ends[key], at))
			}
		}
	}
	return out
}

// updateEndpointsLocked records the state of the Service's endpoints and returns those that ended.
func (p *Proxier) updateEndpointsLocked(name types.NamespacedName) []ebpf.Target {
	now := endpoints{}
	for _, port := range p.portsLocked(name) {
		protocol, ok := protocolOf(port.Protocol)
		if !ok {
			continue
		}
		for _, f := range p.families {
			now.add(protocol, f.ends[port])
		}
	}
	over := ended(p.known[name], now)
	if len(now) == 0 {
		delete(p.known, name)
	} else {
		p.known[name] = now
	}
	return over
}

func (p *Proxier) portsLocked(name types.NamespacedName) []proxy.ServicePortName {
	svc := p.objects[name]
	if svc == nil {
		return nil
	}
	var out []proxy.ServicePortName
	for _, port := range svc.Spec.Ports {
		out = append(out, proxy.ServicePortName{NamespacedName: name, Port: port.Name, Protocol: port.Protocol})
	}
	return out
}

// Disconnect destroys the sockets that Services connected to the targets (see [ebpf.Target]).
// Pending changes are applied first, so a client that retries at once gets another backend. It does
// not block.
func (p *Proxier) Disconnect(targets []ebpf.Target) {
	p.mu.Lock()
	p.toDisconnect = append(p.toDisconnect, targets...)
	p.mu.Unlock()
	p.wake()
}

// findStaleSockets finds UDP sockets whose backends were removed while no daemon ran.
func (p *Proxier) findStaleSockets() {
	udpBackends, err := p.kernel.ConnectedUDPBackends()
	if err != nil {
		p.cfg.Log.Warn("cannot list UDP sockets; some may still send to removed backends", "err", err)
	}
	p.mu.Lock()
	p.toDisconnect = append(p.toDisconnect, notInUse(udpBackends, p.known)...)
	p.mu.Unlock()
	p.wake()
}

// disconnect calls the balancer even without targets: UDP sockets may be waiting for their Service
// to get a backend again.
func (p *Proxier) disconnect(ctx context.Context) {
	p.mu.Lock()
	targets := p.toDisconnect
	p.toDisconnect = nil
	p.mu.Unlock()
	n, err := p.kernel.Disconnect(ctx, targets)
	if err != nil && ctx.Err() == nil {
		p.cfg.Log.Warn("cannot close all connections to removed or unreachable backends", "err", err)
	}
	if n > 0 {
		p.cfg.Log.Info("closed connections to removed or unreachable backends", "connections", n, "backends", len(targets))
	}
}

// SetServing sets whether this daemon serves a node-local Service. It returns after the kernel has
// been updated.
func (p *Proxier) SetServing(nodeLocal types.NamespacedName, serving bool) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	h := p.nodeLocals[nodeLocal]
	if h == nil {
		return fmt.Errorf("balance: %s is not a node-local Service", nodeLocal)
	}
	if h.away == !serving {
		return nil
	}
	h.away = !serving
	p.dirty.Insert(nodeLocal)
	if !p.running {
		return nil
	}
	err := p.syncLocked()
	if err != nil {
		p.wake() // the loop retries
	}
	return err
}

// HandOver sends the clients of all node-local Services to other nodes.
func (p *Proxier) HandOver() error {
	var errs []error
	for _, h := range p.cfg.NodeLocal {
		errs = append(errs, p.SetServing(h.Service, false))
	}
	return errors.Join(errs...)
}

// Sync is part of proxy.Provider.
func (p *Proxier) Sync() { p.wake() }

// SyncLoop is part of proxy.Provider. It does nothing; [Proxier.Run] does the work.
func (p *Proxier) SyncLoop() {}

func (p *Proxier) wake() {
	p.kick.Fire()
}

// OnServiceAdd is part of proxy.Provider.
func (p *Proxier) OnServiceAdd(s *corev1.Service) { p.OnServiceUpdate(nil, s) }

// OnServiceDelete is part of proxy.Provider.
func (p *Proxier) OnServiceDelete(s *corev1.Service) { p.OnServiceUpdate(s, nil) }

// OnServiceUpdate is part of proxy.Provider.
func (p *Proxier) OnServiceUpdate(before, after *corev1.Service) {
	p.mu.Lock()
	if after == nil {
		name := types.NamespacedName{Namespace: before.Namespace, Name: before.Name}
		delete(p.objects, name)
		p.dirty.Insert(name)
	} else {
		name := types.NamespacedName{Namespace: after.Namespace, Name: after.Name}
		p.objects[name] = after
		// Upstream's trackers ignore the creation time and the ports in the load balancer status.
		if before != nil && (before.UID != after.UID || !apiequality.Semantic.DeepEqual(before.Status, after.Status)) {
			p.dirty.Insert(name)
		}
	}
	p.mu.Unlock()
	for _, f := range p.families {
		f.services.Update(before, after)
	}
	p.wake()
}

// OnServiceSynced is part of proxy.Provider.
func (p *Proxier) OnServiceSynced() { p.start(&p.servicesSynced) }

// OnEndpointSliceAdd is part of proxy.Provider.
func (p *Proxier) OnEndpointSliceAdd(s *discoveryv1.EndpointSlice) { p.takeSlice(s, false) }

// OnEndpointSliceUpdate is part of proxy.Provider.
func (p *Proxier) OnEndpointSliceUpdate(_, s *discoveryv1.EndpointSlice) { p.takeSlice(s, false) }

// OnEndpointSliceDelete is part of proxy.Provider.
func (p *Proxier) OnEndpointSliceDelete(s *discoveryv1.EndpointSlice) { p.takeSlice(s, true) }

// OnEndpointSlicesSynced is part of proxy.Provider.
func (p *Proxier) OnEndpointSlicesSynced() { p.start(&p.slicesSynced) }

func (p *Proxier) takeSlice(s *discoveryv1.EndpointSlice, gone bool) {
	changed := false
	for _, f := range p.families {
		changed = f.slices.EndpointSliceUpdate(s, gone) || changed
	}
	if changed {
		p.wake()
	}
}

// OnTopologyChange is part of proxy.Provider.
func (p *Proxier) OnTopologyChange(labels map[string]string) {
	p.mu.Lock()
	p.labels, p.all = labels, true
	p.mu.Unlock()
	p.wake()
}

// OnServiceCIDRsChanged is part of proxy.Provider. It does nothing, because unassigned Service
// addresses get no special treatment.
func (p *Proxier) OnServiceCIDRsChanged([]string) {}

// Health returns this node's health for the health check ports of Services.
func (p *Proxier) Health() healthcheck.ProxyHealth {
	p.mu.Lock()
	defer p.mu.Unlock()
	return healthcheck.ProxyHealth{Healthy: p.running && p.err == nil}
}

// syncHealthChecksLocked updates the health check ports of Services.
func (p *Proxier) syncHealthChecksLocked() {
	for _, f := range p.families {
		ports := f.ports.HealthCheckNodePorts()
		err := f.health.SyncServices(ports)
		if len(ports) > 0 {
			err = errors.Join(err, f.health.SyncEndpoints(f.ends.LocalReadyEndpoints()))
		}
		if err != nil {
			p.cfg.Log.Warn("cannot serve all health check ports of Services", "err", err)
		}
	}
}
