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

// numbers keeps the numbers of rule sets, peer sets and port sets stable between compilations.
type numbers struct{ rules, columns, ports numbering }

func newNumbers() *numbers { return &numbers{numbering{}, numbering{}, numbering{}} }

// full reports whether so many numbers are in use that it is worth starting over.
func (n *numbers) full() bool { return len(n.rules)+len(n.columns)+len(n.ports) > 1<<16 }

// numbering gives equal strings the same number, counting from 1.
type numbering map[string]uint32

func (n numbering) of(text string) uint32 {
	if _, is := n[text]; !is {
		n[text] = uint32(len(n) + 1)
	}
	return n[text]
}

// tables collects which ports each rule set allows for each peer.
type tables struct {
	*numbers
	out     ebpf.Policies
	kinds   map[*kind]bool
	daemons []endpoint

	stated   map[uint32]bool // rule sets that are already in the fields below
	everyone column
	byKind   map[*kind]column
	byBlock  map[netip.Prefix][]block

	edges   map[netip.Prefix]bool // the prefixes of all IP blocks and their exceptions
	lengths [129]bool             // the prefix lengths in edges
	known   map[area]uint32
	allowed map[uint32]bool // peer sets that are already in out.Allowed
}

// area is a group of addresses that share a peer set: those with the same kind of pod, or no pod,
// and the same longest matching edge.
type area struct {
	pods *kind
	in   netip.Prefix
}

func newTables(n *numbers, daemons []endpoint) *tables {
	return &tables{
		numbers: n, daemons: daemons, kinds: map[*kind]bool{}, stated: map[uint32]bool{}, everyone: column{}, byKind: map[*kind]column{},
		byBlock: map[netip.Prefix][]block{}, edges: map[netip.Prefix]bool{}, known: map[area]uint32{}, allowed: map[uint32]bool{},
		out: ebpf.Policies{Peers: map[netip.Prefix]uint32{}, Allowed: map[ebpf.RulePeers]uint32{}, Ports: map[uint32][]ebpf.PortRange{}, Pods: map[int]ebpf.Pod{}},
	}
}

// column maps each rule set to the ports that it allows for one peer.
type column map[uint32]portSet

func (c column) add(rules uint32, r portSet) {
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
			c.add(b.rules, b.portSet)
		}
	}
}

// portSet is a set of allowed ports.
type portSet struct {
	everything bool
	ranges     []ebpf.PortRange
}

func (r portSet) with(s portSet) portSet {
	return portSet{r.everything || s.everything, slices.Concat(r.ranges, s.ranges)}
}

// merged returns the ranges sorted, with adjacent and overlapping ones joined.
func (r portSet) merged() []ebpf.PortRange {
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

// block is an IP block in a rule set.
type block struct {
	rules  uint32
	except []netip.Prefix
	portSet
}

func (b block) covers(p netip.Prefix) bool {
	return !slices.ContainsFunc(b.except, func(e netip.Prefix) bool { return e.Bits() <= p.Bits() && e.Contains(p.Addr()) })
}

// rulesOf returns the rule set of a kind of pod in one direction, or 0 if no policy restricts it.
func (t *tables) rulesOf(policies []parsedPolicy, subject *kind, direction networkingv1.PolicyType) uint32 {
	var statements []statement
	var from []string
	for _, p := range policies {
		if of, restricts := p.rules[direction]; restricts && p.applies(subject) {
			from, statements = append(from, p.id), append(statements, of...)
		}
	}
	if len(from) == 0 {
		return 0
	}
	slices.Sort(from)
	key := fmt.Sprint(direction, from)
	byName := slices.ContainsFunc(statements, func(s statement) bool { return named(s.ports) })
	if byName && direction == networkingv1.PolicyTypeIngress { // the names refer to the pod's own ports
		key += fmt.Sprint(subject.ports)
	}
	rules := t.rules.of(key)
	if t.stated[rules] {
		return rules
	}
	t.stated[rules] = true
	for _, s := range statements {
		t.addStatement(rules, s, func(peer *kind) portSet {
			if direction == networkingv1.PolicyTypeIngress {
				return portSetOf(s.ports, subject)
			}
			return portSetOf(s.ports, peer)
		})
	}
	if direction == networkingv1.PolicyTypeEgress {
		t.addDaemons(rules)
	}
	return rules
}

// addDaemons allows the DNS and API of all nodes. A pod can always use those of its own node, and
// the Service proxy sends it to the others while its daemon restarts or hangs.
func (t *tables) addDaemons(rules uint32) {
	for _, d := range t.daemons {
		ports := portSet{ranges: []ebpf.PortRange{{Protocol: protocolOf(d.protocol), First: d.addr.Port(), Last: d.addr.Port()}}}
		t.addBlock(netip.PrefixFrom(d.addr.Addr(), d.addr.Addr().BitLen()), block{rules: rules, portSet: ports})
	}
}

func (t *tables) addBlock(cidr netip.Prefix, b block) {
	for _, edge := range append(b.except, cidr) {
		t.edges[edge], t.lengths[edge.Bits()] = true, true
	}
	t.byBlock[cidr] = append(t.byBlock[cidr], b)
}

// addStatement records which ports a statement allows for which peers. Only pods have named ports.
func (t *tables) addStatement(rules uint32, s statement, portsForPeer func(*kind) portSet) {
	kinds := s.kinds
	if s.everyone {
		t.everyone.add(rules, portsForPeer(nil))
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
		t.byKind[k].add(rules, portsForPeer(k))
	}
	for _, b := range s.blocks {
		cidr, ok := blockOf(b.CIDR)
		of := block{rules: rules, portSet: portsForPeer(nil)}
		for _, text := range b.Except {
			except, is := blockOf(text)
			ok = ok && is
			of.except = append(of.except, except)
		}
		if ok { // the API server rejects invalid blocks
			t.addBlock(cidr, of)
		}
	}
}

// blockOf parses a CIDR as Kubernetes does, which once accepted leading zeros.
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

// portSetOf converts a list of ports. It resolves named ports with the ports of owner.
func portSetOf(ports []networkingv1.NetworkPolicyPort, owner *kind) portSet {
	r := portSet{everything: len(ports) == 0}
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
			first := uint16(p.Port.IntVal)
			last := first
			if p.EndPort != nil {
				last = uint16(*p.EndPort)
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

// protocolOf returns 0 for protocols that policies do not support.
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

// numberAddresses assigns a peer set to each address that the rules treat differently from an
// unknown address, which is in set 0.
func (t *tables) numberAddresses(pods []pod) {
	t.allow(0, t.everyone)
	for edge := range t.edges {
		t.out.Peers[edge] = t.numberOf(nil, edge)
	}
	for _, p := range pods {
		if len(t.byKind[p.kind]) == 0 {
			continue // treated like the addresses around it
		}
		for _, addr := range p.addresses {
			host := netip.PrefixFrom(addr, addr.BitLen())
			t.out.Peers[host] = t.numberOf(p.kind, host)
		}
	}
}

// numberNodes makes IP blocks that contain a node's address also match its gateway addresses.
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

// around returns the longest edge that contains a prefix, and all blocks that contain it.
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

// numberOf returns the peer set of the [area] that a prefix is in.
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

// allow writes the allowed ports of each rule set for one peer set.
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

// text returns a canonical string for a column.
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
