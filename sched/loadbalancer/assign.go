package loadbalancer

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	utilnet "k8s.io/apimachinery/pkg/util/net"
	cloudproviderapi "k8s.io/cloud-provider/api"

	"github.com/mootkube/moot/sched/partition"
)

// Cluster is the input of [Assign].
type Cluster struct {
	Services []*corev1.Service
	Nodes    []*corev1.Node
	// HasEndpoint reports whether a ready endpoint of the Service is on the node.
	HasEndpoint func(s *corev1.Service, node string) bool
	// NodePorts is the node port range. A Service gets a port in it only if that is its own node
	// port.
	NodePorts utilnet.PortRange
}

// Assignment is the result for one Service.
type Assignment struct {
	Service   *corev1.Service
	Addresses []string // sorted; empty while the Service is pending
	Reason    string   // a sentence on why it is pending or lacks an address or port; empty if no node offers addresses
	Moved     string   // a sentence on why its address changes
	// Ports lists the Service's ports by address. An address without an entry has all ports.
	Ports map[string][]Port
}

// Assign returns the addresses of each Service that [Serves] is true for.
func Assign(c Cluster) []Assignment {
	services := slices.DeleteFunc(slices.Clone(c.Services), func(s *corev1.Service) bool { return !Serves(s) })
	slices.SortFunc(services, inOrder)
	pool := PoolOf(c.Nodes...)
	allocator := newAllocator(pool, c, services)
	owners := map[Port]*corev1.Service{}
	var out []Assignment
	for _, s := range services {
		if pool.Serves(s) {
			out = append(out, allocator.assign(s))
			continue
		}
		a := Assignment{Service: s}
		a.Addresses, a.Ports, a.Reason = c.choose(s, owners)
		for _, ports := range a.Ports {
			for _, p := range ports {
				owners[p] = s
			}
		}
		out = append(out, a)
	}
	return out
}

// inOrder sorts Services that have addresses before those that have none, and older
// ones before younger ones.
func inOrder(a, b *corev1.Service) int {
	pending := func(s *corev1.Service) int {
		if len(s.Status.LoadBalancer.Ingress) > 0 {
			return 0
		}
		return 1
	}
	return cmp.Or(cmp.Compare(pending(a), pending(b)),
		a.CreationTimestamp.Compare(b.CreationTimestamp.Time), cmp.Compare(a.UID, b.UID))
}

// choose returns the Service's addresses and its ports on each, or the reason why it has none. A
// Service keeps its addresses while a newly added port is missing, because the nodes need a moment
// to reserve it.
func (c Cluster) choose(s *corev1.Service, owners map[Port]*corev1.Service) (addresses []string, ports map[string][]Port, reason string) {
	nodes := slices.DeleteFunc(slices.Clone(c.Nodes), func(n *corev1.Node) bool {
		_, excluded := n.Labels[corev1.LabelNodeExcludeBalancers]
		_, gives := n.Annotations[Annotation]
		return excluded || !gives
	})
	if len(nodes) == 0 && s.Spec.LoadBalancerClass == nil {
		return nil, nil, ""
	}
	given, possible := portsGiven(s), PortsOf(s)
	for _, p := range PortsOf(s) {
		having := slices.DeleteFunc(slices.Clone(nodes), func(n *corev1.Node) bool { return !HasPort(n.Annotations[Annotation], p) })
		why := c.refuse(s, p, owners)
		if why == "" && len(having) == 0 {
			why = fmt.Sprintf("No node has port %s free for Services.", p)
		}
		added := len(given) > 0 && !slices.Contains(given, p)
		switch {
		case why != "" && !added:
			return nil, nil, why
		case why != "":
			reason = why
			possible = slices.DeleteFunc(possible, func(other Port) bool { return other == p })
		case !added:
			nodes = having
		}
	}
	nodes = slices.DeleteFunc(nodes, func(n *corev1.Node) bool { return len(addressesOf(n, s)) == 0 })
	if len(nodes) == 0 {
		if text, where := request(s); text != "" {
			return nil, nil, fmt.Sprintf("No node with the Service's ports has the address %s of %s.", text, where)
		}
		return nil, nil, fmt.Sprintf("No node with the Service's ports has an address of the family %s.", s.Spec.IPFamilies)
	}
	ports = map[string][]Port{}
	for _, n := range c.prefer(s, nodes) {
		here := slices.DeleteFunc(slices.Clone(possible), func(p Port) bool { return !HasPort(n.Annotations[Annotation], p) })
		for _, a := range addressesOf(n, s) {
			addresses, ports[a] = append(addresses, a), here
		}
	}
	if len(addresses) == 0 {
		return nil, nil, "No node with the Service's ports is ready."
	}
	slices.SortFunc(addresses, compareAddresses)
	return slices.Compact(addresses), ports, reason
}

// refuse returns why the Service cannot have a port even if it is free on the nodes, or "".
func (c Cluster) refuse(s *corev1.Service, p Port, owners map[Port]*corev1.Service) string {
	if owner := owners[p]; owner != nil {
		return fmt.Sprintf("Service %s/%s has port %s of the nodes.", owner.Namespace, owner.Name, p)
	}
	if c.NodePorts.Contains(int(p.Number)) && !isNodePort(s, p) {
		return fmt.Sprintf("Port %s may become another Service's node port: set nodePort to %d, too.", p, p.Number)
	}
	return ""
}

// isNodePort reports whether the port is the Service's on all nodes anyway.
func isNodePort(s *corev1.Service, p Port) bool {
	return slices.ContainsFunc(s.Spec.Ports, func(port corev1.ServicePort) bool {
		return port.NodePort == p.Number && cmp.Or(port.Protocol, corev1.ProtocolTCP) == p.Protocol
	})
}

// prefer selects, among nodes that have the ports, those that can serve traffic. If there are none,
// the Service keeps its current nodes. Otherwise it could lose its ports to another Service
// whenever its only pod or node restarts.
func (c Cluster) prefer(s *corev1.Service, nodes []*corev1.Node) []*corev1.Node {
	var answer, have, ready []*corev1.Node
	for _, n := range nodes {
		if isReady(n) && !slices.ContainsFunc(n.Spec.Taints, func(t corev1.Taint) bool { return t.Key == partition.TaintShuttingDown }) {
			ready = append(ready, n)
			if s.Spec.ExternalTrafficPolicy != corev1.ServiceExternalTrafficPolicyLocal || c.HasEndpoint(s, n.Name) {
				answer = append(answer, n)
			}
		}
		if slices.ContainsFunc(addressesOf(n, s), func(a string) bool { return slices.Contains(Addresses(s), a) }) {
			have = append(have, n)
		}
	}
	switch {
	case len(answer) > 0:
		return answer
	case len(have) > 0:
		return have
	}
	return ready
}

// Addresses returns the addresses in the Service's status, in order.
func Addresses(s *corev1.Service) []string {
	var out []string
	for _, i := range s.Status.LoadBalancer.Ingress {
		out = append(out, cmp.Or(i.IP, i.Hostname))
	}
	slices.SortFunc(out, compareAddresses)
	return out
}

// addressesOf lists the node's addresses that are of use to the Service.
func addressesOf(n *corev1.Node, s *corev1.Service) []string {
	var out []string
	asked, err := Requested(s)
	for _, ip := range NodeAddresses(n) {
		if slices.Contains(s.Spec.IPFamilies, familyOf(ip)) && err == nil && (len(asked) == 0 || slices.Contains(asked, ip)) {
			out = append(out, ip.String())
		}
	}
	return out
}

// NodeAddresses lists the addresses of the node's daemon. A cloud provider may report them as
// external and add others. The kubelet's annotation then has the daemon's addresses.
func NodeAddresses(n *corev1.Node) []netip.Addr {
	if own := parseAddresses(strings.Split(n.Annotations[cloudproviderapi.AnnotationAlphaProvidedIPAddr], ",")); len(own) > 0 {
		return own
	}
	var texts []string
	for _, a := range n.Status.Addresses {
		if a.Type == corev1.NodeInternalIP {
			texts = append(texts, a.Address)
		}
	}
	return parseAddresses(texts)
}

// parseAddresses skips invalid addresses.
func parseAddresses(texts []string) []netip.Addr {
	var out []netip.Addr
	for _, text := range texts {
		if ip, err := netip.ParseAddr(text); err == nil {
			out = append(out, ip.Unmap())
		}
	}
	return out
}

func isReady(n *corev1.Node) bool {
	return slices.ContainsFunc(n.Status.Conditions, func(c corev1.NodeCondition) bool {
		return c.Type == corev1.NodeReady && c.Status == corev1.ConditionTrue
	})
}

// compareAddresses orders addresses as numbers, and IPv4 before IPv6.
func compareAddresses(a, b string) int {
	x, _ := netip.ParseAddr(a) // a name sorts first
	y, _ := netip.ParseAddr(b)
	return cmp.Or(x.Compare(y), cmp.Compare(a, b))
}
