package proxy

import (
	"maps"
	"net/netip"
	"slices"
	"sync"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/kubernetes/pkg/proxy"
)

// Reachability is the state of an unreachable node, as this node sees it.
type Reachability int

// The states, in order of severity.
const (
	Suspect Reachability = iota + 1 // does not answer, but may be back soon
	Dead
)

// reachabilityFilter is a proxy.Provider that removes the pods of unreachable nodes from Services
// at once, based on this node's view of the members. The leader makes the same change in the
// EndpointSlices, but that takes time, and a partition may separate this node from the leader. The
// filter forwards copies of the slices in which these endpoints are not ready.
//
// If a Service has endpoints only on suspect nodes, they stay: it is more likely that this node is
// wrong than that all others failed at once.
//
// Established connections to a suspect node stay open, because it may be back soon. Connections
// that are still opening would hang, so they are aborted if the Service has other endpoints, and
// the client can retry. All connections to a dead node are closed.
type reachabilityFilter struct {
	proxy.Provider
	// lost receives the endpoints on dead nodes, and those on suspect nodes if the Service has
	// others. It is called after the provider was updated, and must not block.
	lost func([]lostEndpoint)

	mu          sync.Mutex
	unreachable map[string]Reachability // by node
	slices      map[types.NamespacedName]map[string]*trackedSlice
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

func newReachabilityFilter(to proxy.Provider, lost func([]lostEndpoint)) *reachabilityFilter {
	return &reachabilityFilter{Provider: to, lost: lost, slices: map[types.NamespacedName]map[string]*trackedSlice{}}
}

// setUnreachable replaces the set of suspect and dead nodes.
func (w *reachabilityFilter) setUnreachable(now map[string]Reachability) {
	w.mu.Lock()
	changed, dead := map[string]bool{}, map[string]bool{}
	for node, d := range now {
		if w.unreachable[node] != d {
			changed[node] = true
			dead[node] = d == Dead
		}
	}
	for node := range w.unreachable {
		if now[node] == 0 {
			changed[node] = true
		}
	}
	if len(changed) == 0 {
		w.mu.Unlock()
		return
	}
	w.unreachable = maps.Clone(now)
	var gone []lostEndpoint
	for service, slices := range w.slices {
		concerned := false
		for _, h := range slices {
			for i := range h.received.Endpoints {
				node := nodeOf(&h.received.Endpoints[i])
				concerned = concerned || changed[node]
				if dead[node] {
					gone = append(gone, addresses(h.received, &h.received.Endpoints[i], false)...)
				}
			}
		}
		if concerned {
			w.forwardLocked(service)
		}
	}
	w.mu.Unlock()
	if len(gone) > 0 && w.lost != nil {
		w.lost(gone)
	}
}

// OnEndpointSliceAdd is part of proxy.Provider.
func (w *reachabilityFilter) OnEndpointSliceAdd(s *discoveryv1.EndpointSlice) { w.take(s) }

// OnEndpointSliceUpdate is part of proxy.Provider.
func (w *reachabilityFilter) OnEndpointSliceUpdate(before, s *discoveryv1.EndpointSlice) {
	if before != nil && serviceOf(before) != serviceOf(s) {
		w.OnEndpointSliceDelete(before)
	}
	w.take(s)
}

// OnEndpointSliceDelete is part of proxy.Provider.
func (w *reachabilityFilter) OnEndpointSliceDelete(s *discoveryv1.EndpointSlice) {
	w.mu.Lock()
	defer w.mu.Unlock()
	service := serviceOf(s)
	slices := w.slices[service]
	if h := slices[s.Name]; h != nil && h.forwarded != nil {
		w.Provider.OnEndpointSliceDelete(h.forwarded)
	}
	delete(slices, s.Name)
	if len(slices) == 0 {
		delete(w.slices, service)
		return
	}
	w.forwardLocked(service) // the remaining endpoints may all be suspect
}

func (w *reachabilityFilter) take(s *discoveryv1.EndpointSlice) {
	w.mu.Lock()
	defer w.mu.Unlock()
	service := serviceOf(s)
	slices := w.slices[service]
	if slices == nil {
		slices = map[string]*trackedSlice{}
		w.slices[service] = slices
	}
	if h := slices[s.Name]; h != nil {
		h.received = s
	} else {
		slices[s.Name] = &trackedSlice{received: s}
	}
	w.forwardLocked(service)
}

// forwardLocked sends the provider those slices of a Service that changed.
func (w *reachabilityFilter) forwardLocked(service types.NamespacedName) {
	slices := w.slices[service]
	reachableFamilies := w.reachableFamilies(slices)
	var opening []lostEndpoint
	for _, h := range slices {
		limit := Dead // endpoints in this state or a worse one are removed
		if reachableFamilies[h.received.AddressType] {
			limit = Suspect
		}
		next := w.without(h.received, limit)
		switch {
		case h.forwarded == nil:
			h.forwarded = next
			w.Provider.OnEndpointSliceAdd(next)
		case next != h.forwarded:
			before := h.forwarded
			h.forwarded = next
			w.Provider.OnEndpointSliceUpdate(before, next)
			if limit == Suspect {
				opening = append(opening, w.suspectsOf(before, h.received)...)
			}
		}
	}
	if len(opening) > 0 && w.lost != nil {
		w.lost(opening)
	}
}

// suspectsOf returns the endpoints on suspect nodes that were ready in before. The caller holds the
// lock.
func (w *reachabilityFilter) suspectsOf(before, s *discoveryv1.EndpointSlice) []lostEndpoint {
	served := map[string]bool{}
	for i := range before.Endpoints {
		for _, addr := range before.Endpoints[i].Addresses {
			served[addr] = ready(&before.Endpoints[i])
		}
	}
	var out []lostEndpoint
	for i := range s.Endpoints {
		if e := &s.Endpoints[i]; w.unreachable[nodeOf(e)] == Suspect && slices.ContainsFunc(e.Addresses, func(addr string) bool { return served[addr] }) {
			out = append(out, addresses(s, e, true)...)
		}
	}
	return out
}

// reachableFamilies returns the address families in which a Service has a ready endpoint on a
// reachable node. The caller holds the lock.
func (w *reachabilityFilter) reachableFamilies(slices map[string]*trackedSlice) map[discoveryv1.AddressType]bool {
	out := map[discoveryv1.AddressType]bool{}
	if len(w.unreachable) == 0 {
		return out // the result does not matter
	}
	for _, h := range slices {
		for i := range h.received.Endpoints {
			e := &h.received.Endpoints[i]
			if ready(e) && w.unreachable[nodeOf(e)] == 0 {
				out[h.received.AddressType] = true
			}
		}
	}
	return out
}

// without marks the endpoints on nodes in state limit or worse as not ready. It copies the slice
// only if there are any.
func (w *reachabilityFilter) without(s *discoveryv1.EndpointSlice, limit Reachability) *discoveryv1.EndpointSlice {
	out := s
	for i := range s.Endpoints {
		if w.unreachable[nodeOf(&s.Endpoints[i])] < limit {
			continue
		}
		if out == s {
			out = s.DeepCopy()
		}
		no := false
		out.Endpoints[i].Conditions.Ready, out.Endpoints[i].Conditions.Serving = &no, &no
	}
	return out
}

func serviceOf(s *discoveryv1.EndpointSlice) types.NamespacedName {
	return types.NamespacedName{Namespace: s.Namespace, Name: s.Labels[discoveryv1.LabelServiceName]}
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
