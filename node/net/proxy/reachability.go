package proxy

import (
	"iter"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/kubernetes/pkg/proxy"
)

// Reachability is the state of an unreachable node, as this node sees it.
type Reachability int

// The states, in order of severity.
const (
	Stalled Reachability = iota + 1 // its pods answer, but its daemon does not
	Suspect                         // does not answer, but may be back soon
	Dead
)

// reachabilityFilter is a proxy.Provider that removes the pods of unreachable nodes from Services
// at once, based on this node's view of the members. The leader makes the same change in the
// EndpointSlices, but that takes time, and a partition may separate this node from the leader. The
// filter forwards copies of the slices in which these endpoints are not ready.
//
// It removes only endpoints that are less reachable than others, so a Service keeps its last ones.
// They may be back soon, and the clients have nowhere else to go.
//
// Established connections to a suspect node stay open. Connections that are still opening would
// hang, so they are aborted if the Service has other endpoints, and the client can retry. All
// connections to a dead node are closed once the Service has other endpoints.
//
// When a partition heals, the other side's slices arrive, in which this side's pods are not ready.
// So around a partition the filter holds on to a Service's last endpoints: for [holdFor], or until
// the merge must be over. The same goes for the pods of a machine that answers again, before the
// leader has marked them as ready. A hold ends early for a pod that its own kubelet finds not ready.
type reachabilityFilter struct {
	proxy.Provider
	// lost receives the endpoints whose connections must end. It is called after the provider was
	// updated, and must not block.
	lost func([]lostEndpoint)
	// unhealthy reports whether a pod's kubelet finds it not ready. It may block.
	unhealthy func(types.NamespacedName) bool
	nodeLocal []types.NamespacedName // Services whose endpoints are daemons

	mu          sync.Mutex
	unreachable map[string]Reachability // by node
	cutOff      int                     // nodes that are suspect or dead
	merged      time.Time               // when the merges with those that came back are over
	groups      map[groupKey]*sliceGroup
}

// groupKey names the slices of a Service in one address family.
type groupKey struct {
	service types.NamespacedName
	family  discoveryv1.AddressType
}

type sliceGroup struct {
	slices         map[string]*trackedSlice
	nodeLocal      bool
	doomed         map[string][]lostEndpoint // by dead node: endpoints whose connections are still open
	served         map[string][]string       // by dead node: addresses that were ready when it died
	held           map[string]bool           // addresses that count as ready until release fires
	release, check *time.Timer
}

// lostEndpoint is one address of a pod on an unreachable node.
type lostEndpoint struct {
	addr     netip.AddrPort
	protocol corev1.Protocol
	suspect  bool // not dead: abort only connections that are still opening
}

// trackedSlice is a slice as received from the API and as forwarded to the provider.
type trackedSlice struct {
	received, forwarded *discoveryv1.EndpointSlice
}

func newReachabilityFilter(to proxy.Provider, lost func([]lostEndpoint), unhealthy func(types.NamespacedName) bool, nodeLocal ...types.NamespacedName) *reachabilityFilter {
	return &reachabilityFilter{Provider: to, lost: lost, unhealthy: unhealthy, nodeLocal: nodeLocal, groups: map[groupKey]*sliceGroup{}}
}

// stop cancels the timers. Call it after the last update.
func (w *reachabilityFilter) stop() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, g := range w.groups {
		g.endHold()
	}
}

// of returns the state of a group's endpoints on a node that is in state r.
func (g *sliceGroup) of(r Reachability) Reachability {
	switch {
	case r != Stalled:
		return r
	case g.nodeLocal:
		return Dead
	}
	return 0
}

// setUnreachable replaces the set of stalled, suspect and dead nodes.
func (w *reachabilityFilter) setUnreachable(now map[string]Reachability) {
	w.mu.Lock()
	defer w.mu.Unlock()
	before := w.unreachable
	if maps.Equal(before, now) {
		return
	}
	w.unreachable, w.cutOff = maps.Clone(now), 0
	for _, r := range now {
		if r >= Suspect {
			w.cutOff++
		}
	}
	for node, r := range before {
		if r < Suspect || now[node] >= r {
			continue
		}
		within := map[Reachability]time.Duration{Suspect: suspectMergesWithin, Dead: deadMergesWithin}[r]
		if over := time.Now().Add(within); over.After(w.merged) {
			w.merged = over
		}
	}
	for _, g := range w.groups {
		maps.DeleteFunc(g.doomed, func(node string, _ []lostEndpoint) bool { return g.of(now[node]) != Dead })
		concerned := false
		for s, e := range g.endpoints() {
			node := nodeOf(e)
			if g.of(before[node]) == g.of(now[node]) {
				continue
			}
			if concerned = true; g.of(now[node]) == Dead {
				g.doomed[node] = append(g.doomed[node], addresses(s, e, false)...)
				if ready(e) {
					g.served[node] = append(g.served[node], e.Addresses...)
				}
			}
		}
		if revived := g.takeRevived(now); concerned {
			w.updateLocked(g, revived...)
		}
	}
}

// takeRevived returns the addresses that were ready on nodes that seemed dead, but have not rebooted.
// After a reboot they may belong to other pods.
func (g *sliceGroup) takeRevived(now map[string]Reachability) (revived []string) {
	for node, addresses := range g.served {
		if now[node] == Stalled {
			revived = append(revived, addresses...)
		}
		if g.of(now[node]) != Dead {
			delete(g.served, node)
		}
	}
	return revived
}

// endpoints returns the endpoints as received, each with its slice.
func (g *sliceGroup) endpoints() iter.Seq2[*discoveryv1.EndpointSlice, *discoveryv1.Endpoint] {
	return func(yield func(*discoveryv1.EndpointSlice, *discoveryv1.Endpoint) bool) {
		for _, h := range g.slices {
			for i := range h.received.Endpoints {
				if !yield(h.received, &h.received.Endpoints[i]) {
					return
				}
			}
		}
	}
}

// OnEndpointSliceAdd is part of proxy.Provider.
func (w *reachabilityFilter) OnEndpointSliceAdd(s *discoveryv1.EndpointSlice) { w.take(s) }

// OnEndpointSliceUpdate is part of proxy.Provider.
func (w *reachabilityFilter) OnEndpointSliceUpdate(before, s *discoveryv1.EndpointSlice) {
	if before != nil && groupOf(before) != groupOf(s) {
		w.OnEndpointSliceDelete(before)
	}
	w.take(s)
}

// OnEndpointSliceDelete is part of proxy.Provider.
func (w *reachabilityFilter) OnEndpointSliceDelete(s *discoveryv1.EndpointSlice) {
	w.mu.Lock()
	defer w.mu.Unlock()
	g := w.groups[groupOf(s)]
	if g == nil || g.slices[s.Name] == nil {
		return
	}
	w.Provider.OnEndpointSliceDelete(g.slices[s.Name].forwarded)
	delete(g.slices, s.Name)
	if len(g.slices) > 0 {
		w.updateLocked(g) // the remaining endpoints may all be suspect
		return
	}
	g.endHold()
	delete(w.groups, groupOf(s))
	w.report(g.takeDoomed())
}

func (w *reachabilityFilter) take(s *discoveryv1.EndpointSlice) {
	w.mu.Lock()
	defer w.mu.Unlock()
	key := groupOf(s)
	g := w.groups[key]
	if g == nil {
		g = &sliceGroup{slices: map[string]*trackedSlice{}, doomed: map[string][]lostEndpoint{}, served: map[string][]string{}, nodeLocal: slices.Contains(w.nodeLocal, key.service)}
		w.groups[key] = g
	}
	if h := g.slices[s.Name]; h != nil {
		h.received = s
	} else {
		g.slices[s.Name] = &trackedSlice{received: s}
	}
	w.updateLocked(g)
}

// updateLocked starts or ends a hold, and forwards the group.
func (w *reachabilityFilter) updateLocked(g *sliceGroup, revived ...string) {
	partitioned := w.cutOff > 0 || time.Now().Before(w.merged)
	if best, found := w.bestLocked(g, ready); found && best == 0 {
		g.endHold()
	} else if partitioned && g.held == nil {
		w.holdLocked(g, revived)
	}
	w.forwardLocked(g)
}

// bestLocked returns the state of the most reachable among the usable endpoints.
func (w *reachabilityFilter) bestLocked(g *sliceGroup, usable func(*discoveryv1.Endpoint) bool) (best Reachability, found bool) {
	best = Dead
	for _, e := range g.endpoints() {
		if !usable(e) {
			continue
		}
		if best, found = min(best, g.of(w.unreachable[nodeOf(e)])), true; best == 0 {
			break
		}
	}
	return best, found
}

// forwardLocked sends the provider those slices of a group that changed, and then ends the
// connections that have a better place to go.
func (w *reachabilityFilter) forwardLocked(g *sliceGroup) {
	best, hasReady := w.bestLocked(g, func(e *discoveryv1.Endpoint) bool { return ready(e) || w.holdsLocked(g, e) })
	if !hasReady { // the provider then uses pods that are shutting down
		best, _ = w.bestLocked(g, func(e *discoveryv1.Endpoint) bool { return e.Conditions.Serving != nil && *e.Conditions.Serving })
	}
	var lost []lostEndpoint
	for _, h := range g.slices {
		before := h.forwarded
		switch h.forwarded = w.filterLocked(g, h.received, best); {
		case before == nil:
			w.Provider.OnEndpointSliceAdd(h.forwarded)
		case before != h.forwarded:
			w.Provider.OnEndpointSliceUpdate(before, h.forwarded)
			if hasReady && best == 0 && w.cutOff > 0 {
				lost = append(lost, w.suspectsLocked(before, h.received)...)
			}
		}
	}
	if hasReady && best < Dead {
		lost = append(lost, g.takeDoomed()...)
	}
	w.report(lost)
}

func (g *sliceGroup) takeDoomed() []lostEndpoint {
	defer clear(g.doomed)
	return slices.Concat(slices.Collect(maps.Values(g.doomed))...)
}

func (w *reachabilityFilter) report(lost []lostEndpoint) {
	if len(lost) > 0 && w.lost != nil {
		w.lost(lost)
	}
}

// suspectsLocked returns the endpoints of s on suspect nodes that were ready in before.
func (w *reachabilityFilter) suspectsLocked(before, s *discoveryv1.EndpointSlice) []lostEndpoint {
	served := readyAddresses(before)
	var out []lostEndpoint
	for i := range s.Endpoints {
		if e := &s.Endpoints[i]; w.unreachable[nodeOf(e)] == Suspect && hasAddress(e, served) {
			out = append(out, addresses(s, e, true)...)
		}
	}
	return out
}

// filterLocked marks the endpoints that are less reachable than best as not ready, and those that
// are held as ready. It copies the slice only if there are any.
func (w *reachabilityFilter) filterLocked(g *sliceGroup, s *discoveryv1.EndpointSlice, best Reachability) *discoveryv1.EndpointSlice {
	out := s
	for i := range s.Endpoints {
		held := w.holdsLocked(g, &s.Endpoints[i])
		if !held && g.of(w.unreachable[nodeOf(&s.Endpoints[i])]) <= best {
			continue
		}
		if out == s {
			out = s.DeepCopy()
		}
		out.Endpoints[i].Conditions.Ready, out.Endpoints[i].Conditions.Serving = &held, &held
	}
	return out
}

func groupOf(s *discoveryv1.EndpointSlice) groupKey { return groupKey{serviceOf(s), s.AddressType} }

func serviceOf(s *discoveryv1.EndpointSlice) types.NamespacedName {
	return types.NamespacedName{Namespace: s.Namespace, Name: s.Labels[discoveryv1.LabelServiceName]}
}

// readyAddresses returns the addresses of a slice's ready endpoints. s may be nil.
func readyAddresses(s *discoveryv1.EndpointSlice) map[string]bool {
	if s == nil {
		return nil
	}
	out := map[string]bool{}
	for i := range s.Endpoints {
		for _, addr := range s.Endpoints[i].Addresses {
			if ready(&s.Endpoints[i]) {
				out[addr] = true
			}
		}
	}
	return out
}

func hasAddress(e *discoveryv1.Endpoint, among map[string]bool) bool {
	return slices.ContainsFunc(e.Addresses, func(addr string) bool { return among[addr] })
}

func nodeOf(e *discoveryv1.Endpoint) string {
	if e.NodeName == nil {
		return ""
	}
	return *e.NodeName
}

// ready treats an unset condition as ready, as the API specifies.
func ready(e *discoveryv1.Endpoint) bool { return e.Conditions.Ready == nil || *e.Conditions.Ready }

func addresses(s *discoveryv1.EndpointSlice, e *discoveryv1.Endpoint, suspect bool) []lostEndpoint {
	var out []lostEndpoint
	for _, text := range e.Addresses {
		addr, err := netip.ParseAddr(text)
		if err != nil {
			continue
		}
		for _, port := range s.Ports {
			if port.Port == nil || *port.Port < 1 || *port.Port > 65535 {
				continue
			}
			protocol := corev1.ProtocolTCP
			if port.Protocol != nil {
				protocol = *port.Protocol
			}
			out = append(out, lostEndpoint{netip.AddrPortFrom(addr.Unmap(), uint16(*port.Port)), protocol, suspect})
		}
	}
	return out
}
