package loadbalancer

import (
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	utilnet "k8s.io/apimachinery/pkg/util/net"
)

func announcing(n *corev1.Node, pool string) *corev1.Node {
	n.Annotations[PoolAnnotation] = pool
	return n
}

func asking(ips string) func(*corev1.Service) {
	return func(s *corev1.Service) { s.Annotations = map[string]string{RequestAnnotation: ips} }
}

// sharing lists port as the only port of each address in the Service's status.
func sharing(s *corev1.Service, port int32) *corev1.Service {
	for i := range s.Status.LoadBalancer.Ingress {
		s.Status.LoadBalancer.Ingress[i].Ports = []corev1.PortStatus{{Port: port, Protocol: corev1.ProtocolTCP}}
	}
	return s
}

func dual(s *corev1.Service) {
	s.Spec.IPFamilies = []corev1.IPFamily{corev1.IPv6Protocol, corev1.IPv4Protocol}
}

func class(class string) func(*corev1.Service) {
	return func(s *corev1.Service) { s.Spec.LoadBalancerClass = &class }
}

func TestPoolAddresses(t *testing.T) {
	const one, two = "192.0.2.50", "192.0.2.50-192.0.2.51"
	old, young := service("old", 1, 80), service("young", 2, 80)
	has := func(s *corev1.Service, ips ...string) *corev1.Service { return got(s.DeepCopy(), Manager, ips...) }
	tests := map[string]struct {
		pool     string
		services []*corev1.Service
		want     string // a line for each Service
	}{
		"one each":             {two, []*corev1.Service{has(old, "192.0.2.51"), young}, "old 192.0.2.51\nyoung 192.0.2.50"},
		"all in use":           {one, []*corev1.Service{young, old}, "old 192.0.2.50\nyoung: All IPv4 addresses of the pool are in use."},
		"who has one keeps it": {one, []*corev1.Service{old, has(young, one)}, "young 192.0.2.50\nold: All IPv4 addresses of the pool are in use."},
		"nodes' addresses until now": {
			one, []*corev1.Service{has(old, "192.0.2.1", "192.0.2.2")}, "old 192.0.2.50",
		},
		"the pool is another now": {one, []*corev1.Service{has(old, "192.0.2.70")}, "old 192.0.2.50"},
		"both sides of a partition gave one address": {
			two, []*corev1.Service{has(young, "192.0.2.51"), has(old, "192.0.2.51")},
			"old 192.0.2.51\nyoung 192.0.2.50 (Service ns/old has port tcp/80 of the address 192.0.2.51.)",
		},
		"also where ports differ": {
			two, []*corev1.Service{has(service("young", 2, 81), "192.0.2.51"), has(old, "192.0.2.51")},
			"old 192.0.2.51\nyoung 192.0.2.50 (Service ns/old has the address 192.0.2.51: to share it, both Services must ask for it.)",
		},
		"both sides gave what was asked for": {
			two, []*corev1.Service{with(has(young, one), asking(one)), with(has(old, one), asking(one))},
			"old 192.0.2.50\nyoung: Service ns/old has port tcp/80 of the address 192.0.2.50.",
		},
		"both families": {
			"192.0.2.50,2001:db8::50", []*corev1.Service{with(service("a", 1, 80), dual)}, "a 192.0.2.50 2001:db8::50",
		},
		"one family is in use": {
			"192.0.2.50,2001:db8::50-2001:db8::51", []*corev1.Service{has(old, one), with(service("a", 2, 80), dual)},
			"old 192.0.2.50\na 2001:db8::50: All IPv4 addresses of the pool are in use.",
		},
		"a family that the pool lacks": {one, []*corev1.Service{with(service("a", 1, 80), dual)}, "a 192.0.2.50"},
		"no family of the Service's":   {"2001:db8::50", []*corev1.Service{has(old, "192.0.2.1", "192.0.2.2")}, "old 192.0.2.1 192.0.2.2"},
		"no family of the Service's, which wants the pool only": {
			"2001:db8::50", []*corev1.Service{with(old.DeepCopy(), class(PoolClass))},
			"old: No node has a pool with addresses of the family [IPv4]: see load-balancer-pool in its configuration.",
		},
		"asks for an address": {two, []*corev1.Service{with(old.DeepCopy(), asking("192.0.2.51"))}, "old 192.0.2.51"},
		"asks in the older way": {
			two, []*corev1.Service{with(old.DeepCopy(), func(s *corev1.Service) { s.Spec.LoadBalancerIP = "192.0.2.51" })}, "old 192.0.2.51",
		},
		"asks for another than it has": {two, []*corev1.Service{with(has(old, one), asking("192.0.2.51"))}, "old 192.0.2.51"},
		"asks for what another has": {
			two, []*corev1.Service{with(old.DeepCopy(), asking(one)), has(young, one)},
			"young 192.0.2.50\nold: Service ns/young has port tcp/80 of the address 192.0.2.50.",
		},
		"asks for one family of two": {
			"192.0.2.50,2001:db8::50", []*corev1.Service{with(with(service("a", 1, 80), dual), asking(one))}, "a 192.0.2.50 2001:db8::50",
		},
		"asks for two of one family": {
			two, []*corev1.Service{with(old.DeepCopy(), asking("192.0.2.50,192.0.2.51"))},
			"old: The Service can have one address of each family [IPv4], but the annotation moot.local/load-balancer-ips is 192.0.2.50,192.0.2.51.",
		},
		"asks for no address": {
			two, []*corev1.Service{with(old.DeepCopy(), asking("web"))}, "old: web of the annotation moot.local/load-balancer-ips is not a list of IP addresses.",
		},
		"asks for a node's address": {two, []*corev1.Service{with(old.DeepCopy(), asking("192.0.2.2"))}, "old 192.0.2.2"},
		"asks for an address of nobody": {
			two, []*corev1.Service{with(with(old.DeepCopy(), asking("192.0.2.70")), class(PoolClass))}, "old: No node has the address 192.0.2.70 in its pool.",
		},
		"shared": {
			one, []*corev1.Service{with(old.DeepCopy(), asking(one)), with(service("young", 2, 443), asking(one))}, "old 192.0.2.50\nyoung 192.0.2.50",
		},
		"a port is added that another has": {
			one, []*corev1.Service{
				with(sharing(has(service("old", 1, 80, 443), one), 80), asking(one)), with(sharing(has(service("young", 2, 443), one), 443), asking(one)),
			},
			"old 192.0.2.50 without tcp/443: Service ns/young has port tcp/443 of the address 192.0.2.50.\nyoung 192.0.2.50",
		},
		"a port is added": {
			one, []*corev1.Service{sharing(has(service("old", 1, 80, 443), one), 80)}, "old 192.0.2.50",
		},
		"shared against a Service's will": {
			one, []*corev1.Service{has(old, one), with(service("young", 2, 443), asking(one))},
			"old 192.0.2.50\nyoung: Service ns/old has the address 192.0.2.50: to share it, both Services must ask for it.",
		},
		"a node has an address of the pool": {"192.0.2.1-192.0.2.3", []*corev1.Service{old}, "old 192.0.2.3"},
		"another controller's": {
			two, []*corev1.Service{got(old.DeepCopy(), "metallb", one), young}, "young 192.0.2.51",
		},
		"class of nodes": {two, []*corev1.Service{with(old.DeepCopy(), class(Class))}, "old 192.0.2.1 192.0.2.2"},
		"class of the pool, but there is none": {
			"", []*corev1.Service{with(old.DeepCopy(), class(PoolClass))},
			"old: No node has a pool with addresses of the family [IPv4]: see load-balancer-pool in its configuration.",
		},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			// Only one node has the pool, and it is dead. Services keep their addresses.
			nodes := []*corev1.Node{node("1", "tcp/80"), node("2", "tcp/80"), dead(announcing(node("9", ""), test.pool))}
			var lines []string
			for _, a := range Assign(Cluster{
				Services: test.services, Nodes: nodes, NodePorts: utilnet.PortRange{Base: 30000, Size: 2768},
				HasEndpoint: func(*corev1.Service, string) bool { return false },
			}) {
				line := strings.Join(append([]string{a.Service.Name}, a.Addresses...), " ")
				for _, i := range a.Ingress() {
					for _, p := range PortsOf(a.Service) {
						if !HasPortAt(i, p) {
							line += " without " + p.String()
						}
					}
				}
				if a.Reason != "" {
					line += ": " + a.Reason
				}
				if a.Moved != "" {
					line += " (" + a.Moved + ")"
				}
				lines = append(lines, line)
			}
			if got := strings.Join(lines, "\n"); got != test.want {
				t.Errorf("got\n%s\nwant\n%s", got, test.want)
			}
		})
	}
}

// A pool may belong to a node that is dead or excluded from announcing addresses.
func TestNewServicesGetAddressesThatAreAnnounced(t *testing.T) {
	nodes := []*corev1.Node{
		dead(announcing(node("1", ""), "192.0.2.50-192.0.2.59")), excluded(announcing(node("2", ""), "192.0.2.60-192.0.2.69")),
		announcing(node("3", ""), "192.0.2.70"),
	}
	stays := got(service("stays", 1, 80), Manager, "192.0.2.50")
	var lines []string
	for _, a := range Assign(Cluster{Services: []*corev1.Service{stays, service("new", 2, 80)}, Nodes: nodes}) {
		lines = append(lines, a.Service.Name+" "+strings.Join(a.Addresses, " "))
	}
	if got, want := strings.Join(lines, ", "), "stays 192.0.2.50, new 192.0.2.70"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

// Assignments do not change on the next pass, whichever node is the leader.
func TestAssignmentsStay(t *testing.T) {
	nodes := []*corev1.Node{announcing(node("1", "tcp/80"), "192.0.2.50-192.0.2.99,2001:db8::/64")}
	var services []*corev1.Service
	for i := range 26 {
		services = append(services, with(service(string(rune('a'+i)), i, 80), dual))
	}
	first := map[string]string{}
	for range 3 {
		for _, a := range Assign(Cluster{Services: services, Nodes: nodes}) {
			got := strings.Join(a.Addresses, " ")
			if before := first[a.Service.Name]; len(a.Addresses) != 2 || before != "" && before != got {
				t.Errorf("%s changed from %s to %s", a.Service.Name, before, got)
			}
			first[a.Service.Name] = got
			a.Service.Status, a.Service.ManagedFields = corev1.ServiceStatus{}, nil
		}
		for _, s := range services[:20] { // the others are not written yet
			got(s, Manager, strings.Fields(first[s.Name])...)
		}
	}
}
