package balance

import (
	"net"
	"net/netip"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/kubernetes/pkg/proxy"

	"github.com/mootkube/moot/ebpf"
	"github.com/mootkube/moot/sched/loadbalancer"
)

// planContext is the input of a plan other than the Service and its endpoints.
type planContext struct {
	node   string
	labels map[string]string // the node's topology labels
	ipv6   bool              // the address family to plan
	inside []netip.Prefix    // source networks of local sockets: the node's addresses and all pods
	// nodeLocal is nil unless the Service is node-local.
	nodeLocal *nodeLocalState
	// without lists the Service's load balancer addresses that lack this port.
	without []netip.Addr
}

// nodeLocalState is the current routing of a node-local Service ([NodeLocalService]).
type nodeLocalState struct {
	own   []netip.AddrPort // local servers; empty if the EndpointSlices list them
	addrs []netip.Addr     // this node's addresses, to recognize its endpoints
	away  bool             // this node does not serve, so clients go to other nodes
}

// protocolOf returns false for protocols that eBPF does not balance.
func protocolOf(p corev1.Protocol) (ebpf.Protocol, bool) {
	switch p {
	case corev1.ProtocolTCP:
		return ebpf.TCP, true
	case corev1.ProtocolUDP:
		return ebpf.UDP, true
	}
	return 0, false
}

// plan returns the frontends of one Service port in one address family.
//
// For sockets on this node (inside), the external addresses use the backends of the whole cluster,
// even if externalTrafficPolicy is Local. kube-proxy does the same. internalTrafficPolicy applies
// to the cluster IP, also for external clients that have a route to it.
func plan(name proxy.ServicePortName, info proxy.ServicePort, endpoints []proxy.Endpoint, at planContext) map[ebpf.Frontend]ebpf.Service {
	protocol, ok := protocolOf(info.Protocol())
	if !ok {
		return nil
	}
	cluster, local, _, anywhere := proxy.CategorizeEndpoints(endpoints, info, at.node, at.labels)
	inside := cluster
	if info.InternalPolicyLocal() {
		inside = local
	}
	base := ebpf.Service{Name: name.String()}
	if info.SessionAffinityType() == corev1.ServiceAffinityClientIP {
		base.Affinity = time.Duration(info.StickyMaxAgeSeconds()) * time.Second
	}
	out := map[ebpf.Frontend]ebpf.Service{}
	add := func(addr netip.Addr, port int, side ebpf.Side, s ebpf.Service) {
		if addr.IsValid() && addr.Is6() == at.ipv6 && port > 0 && port <= 65535 {
			out[ebpf.Frontend{Addr: netip.AddrPortFrom(addr, uint16(port)), Protocol: protocol, Side: side}] = s
		}
	}
	to := func(endpoints []proxy.Endpoint) ebpf.Service {
		s := base
		s.Backends = backendsOf(endpoints, at.ipv6)
		return s
	}

	own := to(inside)
	// If the policy is Local and only other nodes have endpoints, drop packets instead of rejecting
	// them, like kube-proxy: another node may answer.
	own.Drop = info.InternalPolicyLocal() && len(inside) == 0 && anywhere
	if at.nodeLocal != nil {
		standby := base
		own.Backends, standby.Backends = at.nodeLocal.route(endpoints, at.ipv6)
		own.Drop, own.Daemon = false, len(standby.Backends) > 0
		if own.Daemon {
			add(addrOf(info.ClusterIP()), info.Port(), ebpf.Standby, standby)
		}
	}
	add(addrOf(info.ClusterIP()), info.Port(), ebpf.Inside, own)
	routed := own
	routed.Daemon = false
	routed.NoMaglev = true // every Service has a cluster IP, and few get external traffic on it
	if protocol == ebpf.UDP {
		routed.Draining = backendsOf(serving(endpoints), at.ipv6)
	}
	add(addrOf(info.ClusterIP()), info.Port(), ebpf.Outside, routed)
	if !info.ExternallyAccessible() {
		return out
	}
	fromInside := to(cluster)
	fromOutside := fromInside
	if info.ExternalPolicyLocal() {
		fromOutside = to(local)
		fromOutside.Drop = len(local) == 0 && anywhere
	}
	if protocol == ebpf.UDP {
		fromOutside.Draining = backendsOf(serving(endpoints), at.ipv6)
	}
	anyAddr := netip.IPv4Unspecified()
	if at.ipv6 {
		anyAddr = netip.IPv6Unspecified()
	}
	add(anyAddr, info.NodePort(), ebpf.Inside, fromInside)
	add(anyAddr, info.NodePort(), ebpf.Outside, fromOutside)
	for _, ip := range info.ExternalIPs() {
		add(addrOf(ip), info.Port(), ebpf.Inside, fromInside)
		add(addrOf(ip), info.Port(), ebpf.Outside, fromOutside)
	}
	sources := prefixesOf(info.LoadBalancerSourceRanges())
	for _, ip := range info.LoadBalancerVIPs() {
		if slices.Contains(at.without, addrOf(ip)) {
			continue
		}
		restricted := fromOutside
		restricted.Sources = sources
		add(addrOf(ip), info.Port(), ebpf.Outside, restricted)
		if len(sources) == 0 || at.allowsAllLocal(sources) {
			// Otherwise the source address must be checked, and only packets have one. They leave
			// the node and come back from outside, where the ranges apply.
			add(addrOf(ip), info.Port(), ebpf.Inside, fromInside)
		}
	}
	return out
}

// serving returns the endpoints that keep their UDP flows. As with kube-proxy, the Service's
// current traffic policies do not matter.
func serving(endpoints []proxy.Endpoint) []proxy.Endpoint {
	return slices.DeleteFunc(slices.Clone(endpoints), func(e proxy.Endpoint) bool { return !e.IsServing() })
}

// addressesWithout returns the Service's load balancer addresses that lack the port. Another
// program may use the port there.
func addressesWithout(s *corev1.Service, port corev1.ServicePort) []netip.Addr {
	var out []netip.Addr
	for _, i := range s.Status.LoadBalancer.Ingress {
		ip, err := netip.ParseAddr(i.IP)
		if err == nil && !loadbalancer.HasPortAt(i, loadbalancer.Port{Protocol: port.Protocol, Number: port.Port}) {
			out = append(out, ip.Unmap())
		}
	}
	return out
}

// allowsAllLocal reports whether the source ranges allow every client on this node.
func (at planContext) allowsAllLocal(sources []netip.Prefix) bool {
	inside := slices.DeleteFunc(slices.Clone(at.inside), func(p netip.Prefix) bool { return p.Addr().Is6() != at.ipv6 })
	return len(inside) > 0 && !slices.ContainsFunc(inside, func(p netip.Prefix) bool {
		return !slices.ContainsFunc(sources, func(r netip.Prefix) bool { return r.Bits() <= p.Bits() && r.Contains(p.Addr()) })
	})
}

// route returns the backends of the cluster IP: this node, with the others as its standby, or the
// others if this node does not serve.
func (h *nodeLocalState) route(endpoints []proxy.Endpoint, ipv6 bool) (backends, standby []ebpf.Backend) {
	var here, there []ebpf.Backend
	for _, own := range h.own {
		if own.Addr().Is6() == ipv6 {
			here = append(here, ebpf.Backend{Addr: own, Local: true})
		}
	}
	for _, e := range endpoints {
		if !e.IsReady() {
			continue
		}
		b := backendsOf([]proxy.Endpoint{e}, ipv6)
		switch {
		case !e.IsLocal() && !h.isOwn(e):
			there = append(there, b...)
		case len(h.own) == 0:
			here = append(here, b...)
		}
	}
	if len(here) == 0 || h.away && len(there) > 0 {
		return there, nil
	}
	return here, there
}

func (h *nodeLocalState) isOwn(e proxy.Endpoint) bool {
	addr, err := netip.ParseAddr(e.IP())
	return err == nil && slices.Contains(h.addrs, addr)
}

// backendsOf converts endpoints to backends. It skips those of the other address family.
func backendsOf(endpoints []proxy.Endpoint, ipv6 bool) []ebpf.Backend {
	var out []ebpf.Backend
	for _, e := range endpoints {
		addr, err := netip.ParseAddr(e.IP())
		if err != nil || addr.Unmap().Is6() != ipv6 || e.Port() < 1 || e.Port() > 65535 {
			continue
		}
		out = append(out, ebpf.Backend{Addr: netip.AddrPortFrom(addr.Unmap(), uint16(e.Port())), Local: e.IsLocal()})
	}
	return out
}

func addrOf(ip net.IP) netip.Addr {
	addr, _ := netip.AddrFromSlice(ip)
	return addr.Unmap()
}

func prefixesOf(nets []*net.IPNet) []netip.Prefix {
	var out []netip.Prefix
	for _, n := range nets {
		if addr := addrOf(n.IP); addr.IsValid() {
			ones, bits := n.Mask.Size()
			if addr.Is4() && bits == 128 {
				ones -= 96
			}
			if p := netip.PrefixFrom(addr, ones); p.IsValid() {
				out = append(out, p.Masked())
			}
		}
	}
	return out
}
