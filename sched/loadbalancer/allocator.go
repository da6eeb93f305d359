package loadbalancer

import (
	"fmt"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"
)

// allocator records which Service has which address of the pool.
type allocator struct {
	pool      Pool
	announced Pool                             // the addresses that a ready node announces
	users     map[netip.Addr][]*corev1.Service // more than one if they share the address
	others    map[netip.Addr]string            // addresses of nodes and of other controllers' Services
	kept      map[types.UID][]netip.Addr
	ports     map[netip.Addr]map[Port]*corev1.Service
}

// newAllocator gives the Services their current addresses, in order. If two Services got the same
// address during a partition, the first keeps it.
func newAllocator(pool Pool, c Cluster, services []*corev1.Service) *allocator {
	g := &allocator{pool: pool, users: map[netip.Addr][]*corev1.Service{}, others: map[netip.Addr]string{}, kept: map[types.UID][]netip.Addr{}, ports: map[netip.Addr]map[Port]*corev1.Service{}}
	if pool.Empty() {
		return g
	}
	g.announced = PoolOf(slices.DeleteFunc(slices.Clone(c.Nodes), func(n *corev1.Node) bool {
		_, excluded := n.Labels[corev1.LabelNodeExcludeBalancers]
		return excluded || !isReady(n)
	})...)
	for _, n := range c.Nodes {
		for _, a := range n.Status.Addresses {
			if ip, err := netip.ParseAddr(a.Address); err == nil {
				g.others[ip] = "Node " + n.Name
			}
		}
	}
	for _, s := range c.Services {
		if !Serves(s) {
			for _, a := range given(s) {
				g.others[a] = nameOf(s)
			}
		}
	}
	for _, s := range services {
		if !pool.Serves(s) {
			continue
		}
		asked, err := Requested(s)
		for _, a := range given(s) {
			fits := err == nil && slices.Contains(s.Spec.IPFamilies, familyOf(a)) && !ofFamily(g.kept[s.UID], familyOf(a)).IsValid()
			if want := ofFamily(asked, familyOf(a)); fits && pool.Contains(a) && (!want.IsValid() || want == a) && g.taken(s, a, portsHeld(s)) == "" {
				g.grant(s, a, portsHeld(s))
			}
		}
	}
	return g
}

// portsHeld returns the Service's ports, without those that were added since it got its address.
func portsHeld(s *corev1.Service) []Port {
	if given := portsGiven(s); len(given) > 0 {
		return given
	}
	return PortsOf(s)
}

func (g *allocator) grant(s *corev1.Service, a netip.Addr, ports []Port) {
	if g.ports[a] == nil {
		g.ports[a] = map[Port]*corev1.Service{}
	}
	for _, p := range ports {
		g.ports[a][p] = s
	}
	g.users[a] = append(g.users[a], s)
	g.kept[s.UID] = append(g.kept[s.UID], a)
}

// assign returns one address for each family of the Service that the pool has.
func (g *allocator) assign(s *corev1.Service) Assignment {
	out := Assignment{Service: s}
	asked, err := Requested(s)
	text, where := request(s)
	if err != nil {
		out.Reason = fmt.Sprintf("%s of %s is not a list of IP addresses.", text, where)
		return out
	}
	for i, a := range asked {
		if !slices.Contains(s.Spec.IPFamilies, familyOf(a)) || ofFamily(asked[:i], familyOf(a)).IsValid() {
			out.Reason = fmt.Sprintf("The Service can have one address of each family %s, but %s is %s.", s.Spec.IPFamilies, where, text)
			return out
		}
	}
	for _, family := range s.Spec.IPFamilies {
		a, reason := g.choose(s, family, ofFamily(asked, family))
		if reason != "" {
			out.Reason = reason
		}
		if a.IsValid() {
			out.Addresses = append(out.Addresses, a.String())
			if reason := g.addPorts(&out, a); reason != "" {
				out.Reason = reason
			}
		} else if ofFamily(asked, family).IsValid() {
			out.Addresses, out.Ports = nil, nil // a Service that requests an address gets no other
			return out
		}
	}
	slices.SortFunc(out.Addresses, compareAddresses)
	if len(out.Addresses) == 0 && out.Reason == "" {
		out.Reason = fmt.Sprintf("No node has a pool with addresses of the family %s: see load-balancer-pool in its configuration.", s.Spec.IPFamilies)
	}
	if len(out.Addresses) > 0 {
		out.Moved = g.moved(s)
	}
	return out
}

// addPorts gives the Service its ports on an address, except those of another Service that shares
// it. It returns a sentence about such a conflict.
func (g *allocator) addPorts(a *Assignment, at netip.Addr) (reason string) {
	var has []Port
	for _, p := range PortsOf(a.Service) {
		if owner := g.ports[at][p]; owner != nil && owner != a.Service {
			reason = portTaken(owner, p, at)
			continue
		}
		g.ports[at][p] = a.Service
		has = append(has, p)
	}
	if a.Ports == nil {
		a.Ports = map[string][]Port{}
	}
	a.Ports[at.String()] = has
	return reason
}

func portTaken(owner *corev1.Service, p Port, at netip.Addr) string {
	return fmt.Sprintf("%s has port %s of the address %s.", nameOf(owner), p, at)
}

// choose returns the Service's address of a family, or the reason why it gets none. It returns
// neither if the pool has no addresses of that family.
func (g *allocator) choose(s *corev1.Service, family corev1.IPFamily, want netip.Addr) (netip.Addr, string) {
	if a := ofFamily(g.kept[s.UID], family); a.IsValid() {
		return a, ""
	}
	a := want
	switch {
	case want.IsValid():
		if !g.pool.Contains(want) {
			return netip.Addr{}, fmt.Sprintf("No node has the address %s in its pool.", want)
		}
		if reason := g.taken(s, want, PortsOf(s)); reason != "" {
			return netip.Addr{}, reason
		}
	case !g.pool.Has(family):
		return netip.Addr{}, ""
	default:
		used := func(a netip.Addr) bool { return len(g.users[a]) > 0 || g.others[a] != "" }
		if a = g.announced.pick(s.UID, family, used); !a.IsValid() {
			a = g.pool.pick(s.UID, family, used)
		}
		if !a.IsValid() {
			return netip.Addr{}, fmt.Sprintf("All %s addresses of the pool are in use.", family)
		}
	}
	g.grant(s, a, PortsOf(s))
	return a, ""
}

// taken returns why the Service cannot have an address with these ports, or "". Two Services share
// an address if both request it and their ports differ.
func (g *allocator) taken(s *corev1.Service, a netip.Addr, ports []Port) string {
	if other := g.others[a]; other != "" {
		return fmt.Sprintf("%s has the address %s.", other, a)
	}
	for _, p := range ports {
		if owner := g.ports[a][p]; owner != nil {
			return portTaken(owner, p, a)
		}
	}
	for _, user := range g.users[a] {
		if !asksFor(s, a) || !asksFor(user, a) {
			return fmt.Sprintf("%s has the address %s: to share it, both Services must ask for it.", nameOf(user), a)
		}
	}
	return ""
}

// moved returns why the Service loses an address that is still in the pool, or "".
func (g *allocator) moved(s *corev1.Service) string {
	asked, err := Requested(s)
	for _, a := range given(s) {
		if want := ofFamily(asked, familyOf(a)); err != nil || want.IsValid() || !g.pool.Contains(a) || slices.Contains(g.kept[s.UID], a) {
			continue
		}
		if reason := g.taken(s, a, PortsOf(s)); reason != "" {
			return reason
		}
	}
	return ""
}

func asksFor(s *corev1.Service, a netip.Addr) bool {
	asked, err := Requested(s)
	return err == nil && slices.Contains(asked, a)
}

// given returns the IP addresses in the Service's status.
func given(s *corev1.Service) []netip.Addr {
	var out []netip.Addr
	for _, text := range Addresses(s) {
		if a, err := netip.ParseAddr(text); err == nil {
			out = append(out, a)
		}
	}
	return out
}

// ofFamily returns the first address of the family, or none.
func ofFamily(addresses []netip.Addr, family corev1.IPFamily) netip.Addr {
	for _, a := range addresses {
		if familyOf(a) == family {
			return a
		}
	}
	return netip.Addr{}
}

func nameOf(s *corev1.Service) string { return "Service " + s.Namespace + "/" + s.Name }
