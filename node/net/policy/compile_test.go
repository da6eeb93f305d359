package policy

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/intstr"

	"github.com/mootkube/moot/ebpf"
)

// passes reports whether a packet is allowed, using the same lookups as the BPF programs.
func passes(p ebpf.Policies, rules uint32, peer netip.Addr, protocol ebpf.Protocol, port uint16) bool {
	if rules == 0 {
		return true
	}
	number := uint32(0)
	for length := peer.BitLen(); length >= 0; length-- {
		prefix, _ := peer.Prefix(length)
		if n, is := p.Peers[prefix]; is {
			number = n
			break
		}
	}
	ports, is := p.Allowed[ebpf.RulePeers{Rules: rules, Peers: number}]
	if !is || ports == ebpf.Everything {
		return is
	}
	return slices.ContainsFunc(p.Ports[ports], func(r ebpf.PortRange) bool {
		return r.Protocol == protocol && r.First <= port && port <= r.Last
	})
}

// says is a literal implementation of the standard: it reports whether the policies allow a packet
// in one direction.
func says(c cluster, subject, peer *pod, at netip.Addr, direction networkingv1.PolicyType, protocol corev1.Protocol, port uint16) bool {
	isolated := false
	for _, p := range c.policies {
		if p.Namespace != subject.namespace || !slices.Contains(p.Spec.PolicyTypes, direction) || !selector(&p.Spec.PodSelector).Matches(subject.labels) {
			continue
		}
		isolated = true
		type rule struct {
			peers []networkingv1.NetworkPolicyPeer
			ports []networkingv1.NetworkPolicyPort
		}
		var rules []rule
		for _, r := range p.Spec.Ingress {
			if direction == networkingv1.PolicyTypeIngress {
				rules = append(rules, rule{r.From, r.Ports})
			}
		}
		for _, r := range p.Spec.Egress {
			if direction == networkingv1.PolicyTypeEgress {
				rules = append(rules, rule{r.To, r.Ports})
			}
		}
		for _, r := range rules {
			owner := subject // the pod that defines the named ports
			if direction == networkingv1.PolicyTypeEgress {
				owner = peer
			}
			what := func(owner *pod) bool {
				return len(r.ports) == 0 || slices.ContainsFunc(r.ports, func(of networkingv1.NetworkPolicyPort) bool { return isPort(of, owner, protocol, port) })
			}
			if len(r.peers) == 0 && what(owner) {
				return true
			}
			for _, of := range r.peers {
				named := owner
				if of.IPBlock != nil && direction == networkingv1.PolicyTypeEgress {
					named = nil // addresses have no named ports
				}
				if isPeer(c, p.Namespace, of, peer, at) && what(named) {
					return true
				}
			}
		}
	}
	return !isolated
}

func isPeer(c cluster, own string, of networkingv1.NetworkPolicyPeer, peer *pod, at netip.Addr) bool {
	if of.IPBlock != nil {
		return netip.MustParsePrefix(of.IPBlock.CIDR).Contains(at) &&
			!slices.ContainsFunc(of.IPBlock.Except, func(e string) bool { return netip.MustParsePrefix(e).Contains(at) })
	}
	if peer == nil {
		return false
	}
	inNamespace := peer.namespace == own
	if of.NamespaceSelector != nil {
		inNamespace = selector(of.NamespaceSelector).Matches(c.namespaces[peer.namespace])
	}
	return inNamespace && (of.PodSelector == nil || selector(of.PodSelector).Matches(peer.labels))
}

func isPort(of networkingv1.NetworkPolicyPort, owner *pod, protocol corev1.Protocol, port uint16) bool {
	if of.Protocol == nil && protocol != corev1.ProtocolTCP || of.Protocol != nil && *of.Protocol != protocol {
		return false
	}
	switch {
	case of.Port == nil:
		return true
	case of.Port.StrVal != "":
		return owner != nil && slices.ContainsFunc(owner.ports, func(n namedPort) bool {
			return n.name == of.Port.StrVal && n.number == port && n.protocol == protocolOf(protocol)
		})
	case of.EndPort != nil:
		return int32(port) >= of.Port.IntVal && int32(port) <= *of.EndPort
	}
	return int32(port) == of.Port.IntVal
}

// TestCompiledPoliciesMatchTheStandard compares passes with says on random clusters.
func TestCompiledPoliciesMatchTheStandard(t *testing.T) {
	n := newNumbers()
	for seed := range uint64(300) {
		d := drawer{rand.New(rand.NewPCG(seed, 0))}
		c := d.cluster(2+d.IntN(10), d.IntN(8))
		got := compile(c, n)
		addresses := map[netip.Addr]*pod{}
		for i := range c.pods {
			for _, a := range c.pods[i].addresses {
				addresses[a] = &c.pods[i]
			}
		}
		for _, a := range []string{"192.0.2.1", "10.42.0.200", "2001:db8::1", "10.42.1.7"} {
			addresses[netip.MustParseAddr(a)] = addresses[netip.MustParseAddr(a)]
		}
		for i := range c.pods {
			subject := &c.pods[i]
			if subject.device == 0 {
				continue
			}
			rules := got.Pods[subject.device]
			for at, peer := range addresses {
				for _, protocol := range []corev1.Protocol{corev1.ProtocolTCP, corev1.ProtocolUDP, corev1.ProtocolSCTP} {
					for _, port := range []uint16{80, 81, 90, 8080} {
						for direction, number := range map[networkingv1.PolicyType]uint32{networkingv1.PolicyTypeIngress: rules.Ingress, networkingv1.PolicyTypeEgress: rules.Egress} {
							want := says(c, subject, peer, at, direction, protocol, port)
							if passes(got, number, at, protocolOf(protocol), port) != want {
								t.Fatalf("seed %d: %s of %s %v, %s, %s %d: want %t\n%+v", seed, direction, subject.namespace, subject.labels, at, protocol, port, want, got)
							}
						}
					}
				}
			}
		}
	}
}

// drawer generates random clusters with many equal values.
type drawer struct{ *rand.Rand }

func (d drawer) some(of ...string) string { return of[d.IntN(len(of))] }

func (d drawer) cluster(pods, policies int) cluster {
	c := cluster{namespaces: map[string]labels.Set{"a": {"team": "red"}, "b": {"team": "blue"}, "c": {}}}
	kinds := map[string]*kind{}
	for i := range pods {
		k := &kind{namespace: d.some("a", "b", "c"), labels: labels.Set{"app": d.some("web", "db")}}
		if d.IntN(2) == 0 {
			k.ports = []namedPort{{"http", ebpf.TCP, uint16(80 + d.IntN(2))}, {"dns", ebpf.UDP, 90}}
		}
		id := fmt.Sprint(*k)
		if kinds[id] == nil {
			kinds[id] = k
		}
		c.pods = append(c.pods, pod{kind: kinds[id], device: (i % 2) * (i + 1), addresses: []netip.Addr{
			netip.AddrFrom4([4]byte{10, 42, byte(i % 3), byte(i)}), netip.MustParseAddr(fmt.Sprintf("fd42::%x", i+1)),
		}})
	}
	for i := range policies {
		p := &networkingv1.NetworkPolicy{ObjectMeta: metav1.ObjectMeta{Namespace: d.some("a", "b", "c"), Name: fmt.Sprint(i), UID: types.UID(fmt.Sprint(d.Uint64()))}}
		p.Spec.PodSelector = *d.selector()
		for range d.IntN(3) {
			p.Spec.Ingress = append(p.Spec.Ingress, networkingv1.NetworkPolicyIngressRule{From: d.peers(), Ports: d.ports()})
		}
		for range d.IntN(3) {
			p.Spec.Egress = append(p.Spec.Egress, networkingv1.NetworkPolicyEgressRule{To: d.peers(), Ports: d.ports()})
		}
		p.Spec.PolicyTypes = [][]networkingv1.PolicyType{
			{networkingv1.PolicyTypeIngress}, {networkingv1.PolicyTypeEgress}, {networkingv1.PolicyTypeIngress, networkingv1.PolicyTypeEgress},
		}[d.IntN(3)]
		c.policies = append(c.policies, p)
	}
	return c
}

func (d drawer) selector() *metav1.LabelSelector {
	if d.IntN(3) == 0 {
		return &metav1.LabelSelector{}
	}
	return &metav1.LabelSelector{MatchLabels: map[string]string{"app": d.some("web", "db")}}
}

func (d drawer) peers() []networkingv1.NetworkPolicyPeer {
	var out []networkingv1.NetworkPolicyPeer
	for range d.IntN(3) {
		var p networkingv1.NetworkPolicyPeer
		switch d.IntN(4) {
		case 0:
			p.IPBlock = &networkingv1.IPBlock{CIDR: d.some("10.42.0.0/16", "0.0.0.0/0", "10.42.1.0/24", "192.0.2.0/24", "10.42.0.1/32")}
			if p.IPBlock.CIDR == "10.42.0.0/16" || p.IPBlock.CIDR == "0.0.0.0/0" {
				p.IPBlock.Except = []string{d.some("10.42.1.0/24", "10.42.0.0/30", "10.42.0.1/32")}
			}
		case 1:
			p.IPBlock = &networkingv1.IPBlock{CIDR: d.some("fd42::/16", "::/0", "fd42::3/128")}
		case 2:
			p.PodSelector = d.selector()
		default:
			p.NamespaceSelector = &metav1.LabelSelector{MatchLabels: map[string]string{"team": d.some("red", "blue")}}
			if d.IntN(2) == 0 {
				p.PodSelector = d.selector()
			}
		}
		out = append(out, p)
	}
	return out
}

func (d drawer) ports() []networkingv1.NetworkPolicyPort {
	var out []networkingv1.NetworkPolicyPort
	for range d.IntN(3) {
		var p networkingv1.NetworkPolicyPort
		if d.IntN(2) == 0 {
			protocol := corev1.Protocol(d.some("TCP", "UDP", "SCTP"))
			p.Protocol = &protocol
		}
		switch port := intstr.FromInt32(int32(80 + d.IntN(2))); d.IntN(4) {
		case 0:
		case 1:
			name := intstr.FromString(d.some("http", "dns", "other"))
			p.Port = &name
		case 2:
			p.Port, p.EndPort = &port, new(int32(90))
		default:
			p.Port = &port
		}
		out = append(out, p)
	}
	return out
}

// Adding or removing pods changes only addresses, which is cheap.
func TestNumbersStayTheSame(t *testing.T) {
	d, n := drawer{rand.New(rand.NewPCG(7, 7))}, newNumbers()
	c := d.cluster(60, 12)
	before := compile(c, n)
	d.Shuffle(len(c.pods), func(i, j int) { c.pods[i], c.pods[j] = c.pods[j], c.pods[i] })
	d.Shuffle(len(c.policies), func(i, j int) { c.policies[i], c.policies[j] = c.policies[j], c.policies[i] })
	for _, p := range c.pods[:20] {
		p.addresses = []netip.Addr{netip.AddrFrom4([4]byte{10, 42, 7, byte(len(c.pods))})}
		c.pods = append(c.pods, p)
	}
	after := compile(c, n)
	if !maps.Equal(before.Allowed, after.Allowed) || fmt.Sprint(before.Ports) != fmt.Sprint(after.Ports) {
		t.Errorf("before %v\nafter %v", before, after)
	}
}

// BenchmarkCompile measures a node's work after each change in a large cluster.
func BenchmarkCompile(b *testing.B) {
	const pods, here, policies = 5000, 110, 1000
	d := drawer{rand.New(rand.NewPCG(1, 1))}
	c := cluster{namespaces: map[string]labels.Set{}}
	for i := range 100 {
		c.namespaces[fmt.Sprint("ns", i)] = labels.Set{"kubernetes.io/metadata.name": fmt.Sprint("ns", i)}
	}
	var kinds []*kind
	for i := range 500 {
		kinds = append(kinds, &kind{namespace: fmt.Sprint("ns", i%100), labels: labels.Set{"app": fmt.Sprint(i), "tier": d.some("front", "back")}})
	}
	for i := range pods {
		p := pod{kind: kinds[d.IntN(len(kinds))], addresses: []netip.Addr{netip.AddrFrom4([4]byte{10, 42, byte(i >> 8), byte(i)})}}
		if i < here {
			p.device = i + 1
		}
		c.pods = append(c.pods, p)
	}
	for i := range policies {
		p := &networkingv1.NetworkPolicy{ObjectMeta: metav1.ObjectMeta{Namespace: fmt.Sprint("ns", i%100), UID: types.UID(fmt.Sprint(i))}}
		p.Spec.PolicyTypes = []networkingv1.PolicyType{networkingv1.PolicyTypeIngress}
		p.Spec.PodSelector = metav1.LabelSelector{MatchLabels: map[string]string{"tier": d.some("front", "back")}}
		from := []networkingv1.NetworkPolicyPeer{{PodSelector: &metav1.LabelSelector{}}, {NamespaceSelector: &metav1.LabelSelector{MatchLabels: map[string]string{"kubernetes.io/metadata.name": fmt.Sprint("ns", d.IntN(100))}}}}
		p.Spec.Ingress = []networkingv1.NetworkPolicyIngressRule{{From: from, Ports: []networkingv1.NetworkPolicyPort{{Port: new(intstr.FromInt32(int32(8000 + i)))}}}}
		c.policies = append(c.policies, p)
	}
	n := newNumbers()
	for b.Loop() {
		compile(c, n)
	}
	out := compile(c, n)
	b.Logf("%d addresses, %d rule entries, %d port sets", len(out.Peers), len(out.Allowed), len(out.Ports))
}

// A node's packets to remote pods have the gateway address, and count as the node's.
func TestBlocksMeanNodesBehindTheirGateways(t *testing.T) {
	a := netip.MustParseAddr
	k := &kind{namespace: "shop"}
	c := cluster{
		pods:  []pod{{kind: k, addresses: []netip.Addr{a("10.42.0.2")}, device: 1}},
		nodes: []node{{[]netip.Addr{a("192.0.2.1")}, []netip.Addr{a("10.42.1.1")}}, {[]netip.Addr{a("192.0.2.9")}, []netip.Addr{a("10.42.9.1")}}},
		policies: []*networkingv1.NetworkPolicy{{
			ObjectMeta: metav1.ObjectMeta{Namespace: "shop", Name: "p", UID: "p"},
			Spec: networkingv1.NetworkPolicySpec{
				PolicyTypes: []networkingv1.PolicyType{networkingv1.PolicyTypeIngress},
				Ingress: []networkingv1.NetworkPolicyIngressRule{{From: []networkingv1.NetworkPolicyPeer{
					{IPBlock: &networkingv1.IPBlock{CIDR: "192.0.2.0/24", Except: []string{"192.0.2.8/29"}}},
				}}},
			},
		}},
	}
	out := compile(c, newNumbers())
	for addr, want := range map[string]bool{"192.0.2.1": true, "10.42.1.1": true, "192.0.2.9": false, "10.42.9.1": false, "10.42.1.2": false} {
		if got := passes(out, out.Pods[1].Ingress, a(addr), ebpf.TCP, 80); got != want {
			t.Errorf("from %s: %v", addr, got)
		}
	}
}
