package net

import (
	"cmp"
	"crypto/sha256"
	"maps"
	stdnet "net"
	"net/netip"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/mootkube/moot/sched/loadbalancer"
)

// peer is what routing needs to know of a node.
type peer struct {
	name     string
	created  time.Time
	addrs    []netip.Addr   // where other nodes reach it
	podCIDRs []netip.Prefix // at most one per family
}

// peerOf reads a Node. Addresses and networks that do not parse are left out.
func peerOf(node *corev1.Node) peer {
	p := peer{name: node.Name, created: node.CreationTimestamp.Time, addrs: loadbalancer.NodeAddresses(node)}
	cidrs := node.Spec.PodCIDRs
	if len(cidrs) == 0 && node.Spec.PodCIDR != "" {
		cidrs = []string{node.Spec.PodCIDR}
	}
	for _, s := range cidrs {
		if cidr, err := netip.ParsePrefix(s); err == nil {
			p.podCIDRs = append(p.podCIDRs, cidr.Masked())
		}
	}
	return p
}

// byAge orders peers from the oldest to the youngest, the same on every node.
func byAge(peers []peer) []peer {
	return slices.SortedFunc(slices.Values(peers), func(a, b peer) int {
		return cmp.Or(a.created.Compare(b.created), cmp.Compare(a.name, b.name))
	})
}

// nodePath is how packets reach another node.
type nodePath int

const (
	pathDirect nodePath = iota // on the same link
	pathRouted                 // behind a router, which has no routes to pods
)

// device is the kind of interface that packets to a pod network leave by.
type device int

const (
	byLink      device = iota // the kernel chooses it for the next hop
	byOverlay                 // VXLAN
	byWireGuard               // encrypted
)

// hop is where the packets for a pod network go next.
type hop struct {
	via netip.Addr // unset for WireGuard, which needs no next hop
	by  device
	src netip.Addr // source address of the node's own packets; the kernel chooses if unset
}

// tunnel is another node's end of the overlay.
type tunnel struct {
	mac  [6]byte
	hops []netip.Addr // next hops that resolve to this node
}

// routePlan is the desired state of the kernel's routes.
type routePlan struct {
	own       []netip.Prefix        // this node's pod networks
	routes    map[netip.Prefix]hop  // other nodes' pod networks
	tunnels   map[netip.Addr]tunnel // by the node's address outside the overlay
	members   []netip.Addr          // who may send through the overlay
	waiting   map[netip.Prefix]bool // networks that keep their route while encryption is undecided
	conflicts []conflict
}

// conflict is a pod network that two nodes have. The older node keeps it.
type conflict struct {
	cidr         netip.Prefix
	winner, lost string
}

// planner holds the inputs of a route plan other than the nodes.
type planner struct {
	self      string
	mode      Mode
	underlay6 bool                      // the overlay's own packets are IPv6
	paths     func(netip.Addr) nodePath // to another node's address
	protects  map[string]protection     // by the node's name
}

// assignment is a pod network and its node.
type assignment struct {
	cidr  netip.Prefix
	owner peer
}

// assignmentsOf returns the owner of each pod network. In a conflict, the older node wins. The
// result does not depend on the order of peers.
func assignmentsOf(peers []peer) (assigned []assignment, conflicts []conflict) {
	for _, p := range byAge(peers) {
		for _, cidr := range p.podCIDRs {
			i := slices.IndexFunc(assigned, func(h assignment) bool { return h.cidr.Overlaps(cidr) })
			if i >= 0 {
				conflicts = append(conflicts, conflict{cidr: cidr, winner: assigned[i].owner.name, lost: p.name})
				continue
			}
			assigned = append(assigned, assignment{cidr: cidr, owner: p})
		}
	}
	return assigned, conflicts
}

// networksOf returns the addresses and pod networks of each node.
func networksOf(peers []peer, mode Mode) map[string][]netip.Prefix {
	out := map[string][]netip.Prefix{}
	for _, p := range peers {
		for _, a := range p.addrs {
			out[p.name] = append(out[p.name], netip.PrefixFrom(a, a.BitLen()))
		}
	}
	if mode == ModeNone {
		return out // another plugin may take pods' addresses from elsewhere
	}
	assigned, _ := assignmentsOf(peers)
	for _, h := range assigned {
		out[h.owner.name] = append(out[h.owner.name], h.cidr)
	}
	return out
}

// plan computes this node's routes from all nodes of the cluster. The result does not depend on the
// order of peers.
func (t planner) plan(peers []peer) routePlan {
	plan := routePlan{routes: map[netip.Prefix]hop{}, tunnels: map[netip.Addr]tunnel{}, waiting: map[netip.Prefix]bool{}}
	for _, p := range peers {
		if p.name != t.self {
			plan.members = append(plan.members, p.addrs...)
		}
	}
	assigned, conflicts := assignmentsOf(peers)
	plan.conflicts = conflicts
	for _, h := range assigned {
		if h.owner.name == t.self {
			plan.own = append(plan.own, h.cidr)
		}
	}
	for _, h := range assigned {
		if h.owner.name != t.self {
			t.route(&plan, h.owner, h.cidr)
		}
	}
	slices.SortFunc(plan.members, netip.Addr.Compare)
	plan.members = slices.Compact(plan.members)
	return plan
}

// desired returns the routes that should exist. Waiting networks keep their route from have.
func (p routePlan) desired(have map[netip.Prefix]hop) map[netip.Prefix]hop {
	out := maps.Clone(p.routes)
	for cidr, waits := range p.waiting {
		if !waits {
			continue
		}
		delete(out, cidr)
		if now, is := have[cidr]; is {
			out[cidr] = now
		}
	}
	return out
}

// route adds the route to one pod network of another node.
func (t planner) route(plan *routePlan, p peer, cidr netip.Prefix) {
	var own netip.Addr
	for _, c := range plan.own {
		if c.Addr().Is6() == cidr.Addr().Is6() {
			own = gatewayOf(c)
		}
	}
	if t.protects[p.name] == encrypted {
		plan.routes[cidr] = hop{by: byWireGuard, src: own}
		return
	}
	plan.waiting[cidr] = t.protects[p.name] == undecided
	if gw, ok := ofFamily(p.addrs, cidr.Addr().Is6()); ok && t.mode == ModeAuto && t.paths(gw) == pathDirect {
		plan.routes[cidr] = hop{via: gw}
		return
	}
	end, ok := ofFamily(p.addrs, t.underlay6)
	if !ok {
		return // its Node has no address yet
	}
	mac := overlayMAC(end)
	next := hop{via: gatewayOf(cidr), by: byOverlay, src: own}
	if cidr.Addr().Is6() {
		next.via = linkLocal(mac)
	}
	plan.routes[cidr] = next
	far := plan.tunnels[end]
	far.mac = mac
	far.hops = append(far.hops, next.via)
	plan.tunnels[end] = far
}

func ofFamily(addrs []netip.Addr, v6 bool) (netip.Addr, bool) {
	for _, a := range addrs {
		if a.Is6() == v6 {
			return a, true
		}
	}
	return netip.Addr{}, false
}

// overlayMAC derives the MAC address of a node's VXLAN interface from the node's address, so nodes
// need not exchange it. The address is locally administered.
func overlayMAC(node netip.Addr) [6]byte {
	sum := sha256.Sum256(append([]byte("moot-vxlan "), node.AsSlice()...))
	mac := [6]byte(sum[:6])
	mac[0] = mac[0]&^1 | 2
	return mac
}

// linkLocal is the IPv6 address that belongs to a hardware address.
func linkLocal(mac [6]byte) netip.Addr {
	return netip.AddrFrom16([16]byte{0: 0xfe, 1: 0x80, 8: mac[0] ^ 2, 9: mac[1], 10: mac[2], 11: 0xff, 12: 0xfe, 13: mac[3], 14: mac[4], 15: mac[5]})
}

// diffRoutes returns the routes to set and to remove to get from have to want. An IPv6 route that
// changes its interface is in both: the kernel accepts the new route only after the old one is
// gone.
func diffRoutes(want, have map[netip.Prefix]hop) (set map[netip.Prefix]hop, remove []netip.Prefix) {
	set = map[netip.Prefix]hop{}
	for cidr, next := range want {
		if have[cidr] != next {
			set[cidr] = next
		}
	}
	for cidr, old := range have {
		if next, ok := want[cidr]; !ok || next.by != old.by && cidr.Addr().Is6() {
			remove = append(remove, cidr)
		}
	}
	slices.SortFunc(remove, func(a, b netip.Prefix) int { return cmp.Compare(a.String(), b.String()) })
	return set, remove
}

// gatewayOf is the address that a node's pods have as their gateway: the first
// of the network.
func gatewayOf(cidr netip.Prefix) netip.Addr { return cidr.Masked().Addr().Next() }

// overhead is what the overlay adds to a packet: the inner Ethernet header, and
// the VXLAN, UDP and IP headers.
func overhead(underlay6 bool) int {
	if underlay6 {
		return 14 + 8 + 8 + 40
	}
	return 14 + 8 + 8 + 20
}

func hardware(mac [6]byte) stdnet.HardwareAddr { return stdnet.HardwareAddr(mac[:]) }
