package policy

import (
	"net/netip"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/mootkube/moot/ebpf"
)

// cluster is the input of [compile].
type cluster struct {
	policies   []*networkingv1.NetworkPolicy
	namespaces map[string]labels.Set
	pods       []pod
	nodes      []node
	daemons    []endpoint // the DNS and API servers of all nodes
}

// endpoint is a port at which a daemon serves pods.
type endpoint struct {
	addr     netip.AddrPort
	protocol corev1.Protocol
}

// node holds the source addresses of a node's own processes and of the clients that it forwards.
type node struct {
	own      []netip.Addr // its addresses in the Node's status
	gateways []netip.Addr // possible source of its packets to pods on other nodes
}

// pod holds the parts of a pod that policies depend on.
type pod struct {
	*kind
	addresses []netip.Addr
	device    int // interface index of its veth on this node; 0 for other nodes' pods
	isNew     bool
}

// kind groups the pods that policies cannot tell apart, such as the replicas of a Deployment.
type kind struct {
	namespace string
	labels    labels.Set
	ports     []namedPort
}

type namedPort struct {
	name     string
	protocol ebpf.Protocol
	number   uint16
}

// compile returns the rules of this node's pods, for every address that they may talk to.
//
// Rule sets are numbered by the policies that they come from. Addresses get the same number if all
// rules treat them alike, so the pods of a Deployment share one number, however many there are. n
// keeps the numbers stable between calls.
func compile(c cluster, n *numbers) ebpf.Policies {
	t := newTables(n, c.daemons)
	for _, p := range c.pods {
		t.kinds[p.kind] = true
	}
	parsed := parse(c, t.kinds)
	for _, p := range c.pods {
		if p.device != 0 {
			t.out.Pods[p.device] = ebpf.Pod{
				Ingress: t.rulesOf(parsed, p.kind, networkingv1.PolicyTypeIngress), Egress: t.rulesOf(parsed, p.kind, networkingv1.PolicyTypeEgress),
				Addresses: p.addresses, New: p.isNew,
			}
		}
	}
	t.numberAddresses(c.pods)
	t.numberNodes(c.nodes)
	return t.out
}

// statement is one ingress or egress rule of a policy: its peers and its ports.
type statement struct {
	everyone bool
	kinds    []*kind // that selectors match
	blocks   []networkingv1.IPBlock
	ports    []networkingv1.NetworkPolicyPort // none: all
}

// parsedPolicy is a policy with its selectors looked up.
type parsedPolicy struct {
	id      string // changes with every update of the policy
	applies func(*kind) bool
	rules   map[networkingv1.PolicyType][]statement // no entry: the policy does not restrict that direction
}

// parse reads the policies of the namespaces in which this node has pods.
func parse(c cluster, kinds map[*kind]bool) []parsedPolicy {
	here := map[string]bool{}
	for _, p := range c.pods {
		here[p.namespace] = here[p.namespace] || p.device != 0
	}
	byNamespace := map[string][]*kind{}
	for k := range kinds {
		byNamespace[k.namespace] = append(byNamespace[k.namespace], k)
	}
	var out []parsedPolicy
	for _, p := range c.policies {
		if !here[p.Namespace] {
			continue
		}
		subjects := selector(&p.Spec.PodSelector)
		parsed := parsedPolicy{
			id:      string(p.UID) + "/" + p.ResourceVersion,
			applies: func(k *kind) bool { return k.namespace == p.Namespace && subjects.Matches(k.labels) },
			rules:   map[networkingv1.PolicyType][]statement{},
		}
		find := func(peers []networkingv1.NetworkPolicyPeer, ports []networkingv1.NetworkPolicyPort) statement {
			s := statement{everyone: len(peers) == 0, ports: ports}
			for _, peer := range peers {
				if peer.IPBlock != nil {
					s.blocks = append(s.blocks, *peer.IPBlock)
					continue
				}
				s.kinds = append(s.kinds, match(peer, p.Namespace, c.namespaces, byNamespace)...)
			}
			return s
		}
		for _, direction := range p.Spec.PolicyTypes {
			statements := []statement{}
			if direction == networkingv1.PolicyTypeIngress {
				for _, r := range p.Spec.Ingress {
					statements = append(statements, find(r.From, r.Ports))
				}
			} else {
				for _, r := range p.Spec.Egress {
					statements = append(statements, find(r.To, r.Ports))
				}
			}
			parsed.rules[direction] = statements
		}
		out = append(out, parsed)
	}
	return out
}

// match lists the kinds of pods that a peer's selectors match.
func match(peer networkingv1.NetworkPolicyPeer, own string, namespaces map[string]labels.Set, byNamespace map[string][]*kind) []*kind {
	pods := labels.Everything()
	if peer.PodSelector != nil {
		pods = selector(peer.PodSelector)
	}
	var out []*kind
	add := func(namespace string) {
		for _, k := range byNamespace[namespace] {
			if pods.Matches(k.labels) {
				out = append(out, k)
			}
		}
	}
	if peer.NamespaceSelector == nil {
		add(own)
		return out
	}
	in := selector(peer.NamespaceSelector)
	for name, set := range namespaces {
		if in.Matches(set) {
			add(name)
		}
	}
	return out
}

// selector converts a label selector. An invalid one matches nothing; the API server rejects those.
func selector(s *metav1.LabelSelector) labels.Selector {
	parsed, err := metav1.LabelSelectorAsSelector(s)
	if err != nil {
		return labels.Nothing()
	}
	return parsed
}
