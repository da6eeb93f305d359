package policy

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	netutils "k8s.io/utils/net"

	"github.com/mootkube/moot/ebpf"
)

// numbers stay the same from one time to the next.
type numbers struct{ rules, columns, ports numbering }

func newNumbers() *numbers { return &numbers{numbering{}, numbering{}, numbering{}} }

// full says whether so much was numbered that it is worth to begin anew.
func (n *numbers) full() bool { return len(n.rules)+len(n.columns)+len(n.ports) > 1<<16 }

// numbering gives equal texts one number, from 1 on.
type numbering map[string]uint32

func (n numbering) of(text string) uint32 {
	if _, is := n[text]; !is {
		n[text] = uint32(len(n) + 1) //nolint:gosec // numbers.full bounds it
	}
	return n[text]
}

// tables collects what each of the rules says of whom.
type tables struct {
	*numbers
	out   ebpf.Policies
	kinds map[*kind]bool

	stated   map[uint32]bool // rules that are in these:
	everyone column
	byKind   map[*kind]column
	byBlock  map[netip.Prefix][]block

	edges   map[netip.Prefix]bool // of blocks and of exceptions
	lengths [129]bool             // of edges
	known   map[area]uint32
	allowed map[uint32]bool // numbers of addresses that are in out.Allowed
}

// area is where addresses have one number: those of some pods, or of none, between edges.
type area struct {
	pods *kind
	in   netip.Prefix
}

func newTables(n *numbers) *tables {
	return &tables{
		numbers: n, kinds: map[*kind]bool{}, stated: map[uint32]bool{}, everyone: column{}, byKind: map[*kind]column{},
		byBlock: map[netip.Prefix][]block{}, edges: map[netip.Prefix]bool{}, known: map[area]uint32{}, allowed: map[uint32]bool{},
		out: ebpf.Policies{Peers: map[netip.Prefix]uint32{}, Allowed: map[ebpf.RulePeers]uint32{}, Ports: map[uint32][]ebpf.PortRange{}, Pods: map[int]ebpf.Pod{}},
	}
}

// column is what each of the rules lets through to or from somebody.
type column map[uint32]reach

func (c column) add(rules uint32, r reach) {
	if r.everything || len(r.ranges) > 0 {
		c[rules] = c[rules].with(r)
	}
}

func (c column) addAll(d column) {
	for rules, r := range d {
		c.add(rules, r)
	}
}

func (c column) addBlocks(blocks []block, at netip.Prefix) {
	for _, b := range blocks {
		if b.covers(at) {
			c.add(b.rules, b.reach)
		}
	}
}

// reach is the ports that are let through.
type reach struct {
	everything bool
	ranges     []ebpf.PortRange
}

func (r reach) with(s reach) reach {
	return reach{r.everything || s.everything, slices.Concat(r.ranges, s.ranges)}
}

// at returns what of r leads to some ports.
func (r reach) at(ports []namedPort) reach {
	var out reach
	for _, p := range ports {
		if r.everything || slices.ContainsFunc(r.ranges, func(o ebpf.PortRange) bool {
			return o.Protocol == p.protocol && o.First <= p.number && p.number <= o.Last
		}) {
			out.ranges = append(out.ranges, ebpf.PortRange{Protocol: p.protocol, First: p.number, Last: p.number})
		}
	}
	return out
}

// merged returns the ranges in order, none of which touches the next.
func (r reach) merged() []ebpf.PortRange {
	sorted := slices.SortedFunc(slices.Values(r.ranges), func(a, b ebpf.PortRange) int {
		return cmp.Or(cmp.Compare(a.Protocol, b.Protocol), cmp.Compare(a.First, b.First))
	})
	var out []ebpf.PortRange
	for _, next := range sorted {
		if n := len(out); n > 0 && out[n-1].Protocol == next.Protocol && int(next.First) <= int(out[n-1].Last)+1 {
			out[n-1].Last = max(out[n-1].Last, next.Last)
			continue
		}
		out = append(out, next)
	}
	return out
}

// block is a block of addresses in some rules.
type block struct {
	rules  uint32
	except []netip.Prefix
	reach
}

func (b block) covers(p netip.Prefix) bool {
	return !slices.ContainsFunc(b.except, func(e netip.Prefix) bool { return e.Bits() <= p.Bits() && e.Contains(p.Addr()) })
}

// rulesOf returns the number of the rules that pods of a kind have in one direction: 0 if
// no policy speaks of it.
func (t *tables) rulesOf(policies []parsedPolicy, subject *kind, direction networkingv1.PolicyType) uint32 {
	var statements []statement
	var from []string
	for _, p := range policies {
		if of, speaks := p.rules[direction]; speaks && p.applies(subject) {
			from, statements = append(from, p.id), append(statements, of...)
		}
	}
	if len(from) == 0 {
		return 0
	}
	slices.Sort(from)
	key := fmt.Sprint(direction, from)
	byName := slices.ContainsFunc(statements, func(s statement) bool { return named(s.ports) })
	if byName && direction == networkingv1.PolicyTypeIngress { // these names are of the pod's own ports
		key += fmt.Sprint(subject.ports)
	}
	rules := t.rules.of(key)
	if t.stated[rules] {
		return rules
	}
	t.stated[rules] = true
	for _, s := range statements {
		t.state(rules, s, func(peer *kind) reach {
			isService := peer != nil && peer.service
			switch {
			case direction == networkingv1.PolicyTypeIngress && isService:
				return reach{}
			case direction == networkingv1.PolicyTypeIngress:
				return reachOf(s.ports, subject)
			case isService:
				return reachOf(s.ports, peer).at(peer.ports)
			}
			return reachOf(s.ports, peer)
		})
	}
	return rules
}

// state notes what a statement lets through to or from whom. Those who are no pods have
// no named ports.
func (t *tables) state(rules uint32, s statement, reachOfPeer func(*kind) reach) {
	kinds := s.kinds
	if s.everyone {
		t.everyone.add(rules, reachOfPeer(nil))
		if named(s.ports) {
			for k := range t.kinds {
				kinds = append(kinds, k)
			}
		}
	}
	for _, k := range kinds {
		if t.byKind[k] == nil {
			t.byKind[k] = column{}
		}
		t.byKind[k].add(rules, reachOfPeer(k))
	}
	for _, b := range s.blocks {
		cidr, ok := blockOf(b.CIDR)
		of := block{rules: rules, reach: reachOfPeer(nil)}
		for _, text := range b.Except {
			except, is := blockOf(text)
			ok = ok && is
			of.except = append(of.except, except)
		}
		if !ok {
			continue // the API server lets in none
		}
		for _, edge := range append(of.except, cidr) {
			t.edges[edge], t.lengths[edge.Bits()] = true, true
		}
		t.byBlock[cidr] = append(t.byBlock[cidr], of)
	}
}

// blockOf reads a block as Kubernetes does, which once let in leading zeros.
func blockOf(text string) (netip.Prefix, bool) {
	_, block, err := netutils.ParseCIDRSloppy(text)
	if err != nil {
		return netip.Prefix{}, false
	}
	addr, _ := netip.AddrFromSlice(block.IP)
	bits, _ := block.Mask.Size()
	return netip.PrefixFrom(addr, bits), true
}

func named(ports []networkingv1.NetworkPolicyPort) bool {
	return slices.ContainsFunc(ports, func(p networkingv1.NetworkPolicyPort) bool { return p.Port != nil && p.Port.StrVal != "" })
}

// reachOf reads a list of ports; their names are of the pods that have them.
func reachOf(ports []networkingv1.NetworkPolicyPort, owner *kind) reach {
	r := reach{everything: len(ports) == 0}
	for _, p := range ports {
		protocol := ebpf.TCP
		if p.Protocol != nil {
			protocol = protocolOf(*p.Protocol)
		}
		switch {
		case protocol == 0:
		case p.Port == nil:
			r.ranges = append(r.ranges, ebpf.PortRange{Protocol: protocol, First: 0, Last: 65535})
		case p.Port.StrVal == "":
			first := uint16(p.Port.IntVal) //nolint:gosec // the API server lets in 1 to 65535
			last := first
			if p.EndPort != nil {
				last = uint16(*p.EndPort) //nolint:gosec // likewise
			}
			r.ranges = append(r.ranges, ebpf.PortRange{Protocol: protocol, First: first, Last: last})
		case owner != nil:
			for _, o := range owner.ports {
				if o.name == p.Port.StrVal && o.protocol == protocol {
					r.ranges = append(r.ranges, ebpf.PortRange{Protocol: protocol, First: o.number, Last: o.number})
				}
			}
		}
	}
	return r
}

// protocolOf returns 0 for what has no ports that policies know.
func protocolOf(p corev1.Protocol) ebpf.Protocol {
	switch p {
	case corev1.ProtocolTCP:
		return ebpf.TCP
	case corev1.ProtocolUDP:
		return ebpf.UDP
	case corev1.ProtocolSCTP:
		return ebpf.SCTP
	}
	return 0
}

// numberAddresses gives a number to each address of which the rules say something else
// than of an unknown one, which has 0.
func (t *tables) numberAddresses(pods []pod) {
	t.allow(0, t.everyone)
	for edge := range t.edges {
		t.out.Peers[edge] = t.numberOf(nil, edge)
	}
	for _, p := range pods {
		if len(t.byKind[p.kind]) == 0 {
			continue // as all addresses around it
		}
		for _, addr := range p.addresses {
			host := netip.PrefixFrom(addr, addr.BitLen())
			t.out.Peers[host] = t.numberOf(p.kind, host)
		}
	}
}

// numberNodes has blocks with a node's address let in what it sends from a gateway, too.
func (t *tables) numberNodes(nodes []node) {
	if len(t.edges) == 0 {
		return
	}
	for _, n := range nodes {
		for _, gateway := range n.gateways {
			c := column{}
			c.addAll(t.everyone)
			for _, addr := range append(slices.Clone(n.own), gateway) {
				if host := netip.PrefixFrom(addr, addr.BitLen()); addr.Is6() == gateway.Is6() {
					_, around := t.around(host)
					c.addBlocks(around, host)
				}
			}
			number := t.columns.of(text(c))
			t.allow(number, c)
			t.out.Peers[netip.PrefixFrom(gateway, gateway.BitLen())] = number
		}
	}
}

// around returns the longest edge that an address or a block lies in, and the blocks that
// it lies in.
func (t *tables) around(at netip.Prefix) (in netip.Prefix, blocks []block) {
	for length := 0; length <= at.Bits(); length++ {
		if !t.lengths[length] {
			continue
		}
		if edge, _ := at.Addr().Prefix(length); t.edges[edge] { // never longer than the address
			in, blocks = edge, append(blocks, t.byBlock[edge]...)
		}
	}
	return in, blocks
}

// numberOf returns the number of addresses that lie between the same edges, and are those
// of some pods, or of none.
func (t *tables) numberOf(pods *kind, at netip.Prefix) uint32 {
	in, around := t.around(at)
	here := area{pods: pods, in: in}
	if number, is := t.known[here]; is {
		return number
	}
	c := column{}
	c.addAll(t.everyone)
	c.addAll(t.byKind[pods])
	c.addBlocks(around, at)
	number := t.columns.of(text(c))
	t.known[here] = number
	t.allow(number, c)
	return number
}

// allow writes what the rules let through to or from the addresses of a number.
func (t *tables) allow(number uint32, c column) {
	if t.allowed[number] {
		return
	}
	t.allowed[number] = true
	for rules, r := range c {
		ports := uint32(ebpf.Everything)
		if !r.everything {
			ranges := r.merged()
			ports = t.ports.of(fmt.Sprint(ranges))
			t.out.Ports[ports] = ranges
		}
		t.out.Allowed[ebpf.RulePeers{Rules: rules, Peers: number}] = ports
	}
}

// text is the same for equal columns.
func text(c column) string {
	var out strings.Builder
	rules := make([]uint32, 0, len(c))
	for r := range c {
		rules = append(rules, r)
	}
	slices.Sort(rules)
	for _, r := range rules {
		fmt.Fprint(&out, r, ":")
		if c[r].everything {
			out.WriteString("*;")
			continue
		}
		fmt.Fprint(&out, c[r].merged(), ";")
	}
	return out.String()
}
