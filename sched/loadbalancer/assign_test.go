package loadbalancer

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	utilnet "k8s.io/apimachinery/pkg/util/net"
	cloudproviderapi "k8s.io/cloud-provider/api"

	"github.com/mootkube/moot/sched/partition"
)

// service returns a Service with the given TCP ports. A greater age means a later creation time.
func service(name string, age int, ports ...int32) *corev1.Service {
	s := &corev1.Service{
		ObjectMeta: metav1.ObjectMeta{Namespace: "ns", Name: name, UID: types.UID(name), CreationTimestamp: metav1.NewTime(time.Unix(int64(1000+age), 0))},
		Spec:       corev1.ServiceSpec{Type: corev1.ServiceTypeLoadBalancer, IPFamilies: []corev1.IPFamily{corev1.IPv4Protocol}},
	}
	for _, p := range ports {
		s.Spec.Ports = append(s.Spec.Ports, corev1.ServicePort{Port: p})
	}
	return s
}

func with(s *corev1.Service, change func(*corev1.Service)) *corev1.Service {
	change(s)
	return s
}

// got sets the Service's status as if manager had written it.
func got(s *corev1.Service, manager string, addresses ...string) *corev1.Service {
	for _, a := range addresses {
		s.Status.LoadBalancer.Ingress = append(s.Status.LoadBalancer.Ingress, corev1.LoadBalancerIngress{IP: a})
	}
	s.ManagedFields = []metav1.ManagedFieldsEntry{
		{Manager: manager, Subresource: "status", FieldsV1: metav1.NewFieldsV1(`{"f:status":{"f:loadBalancer":{"f:ingress":{}}}}`)},
	}
	return s
}

// having sets the ports of each address in the Service's status.
func having(s *corev1.Service, ports ...int32) *corev1.Service {
	for i := range s.Status.LoadBalancer.Ingress {
		for _, p := range ports {
			s.Status.LoadBalancer.Ingress[i].Ports = append(s.Status.LoadBalancer.Ingress[i].Ports, corev1.PortStatus{Port: p, Protocol: corev1.ProtocolTCP})
		}
	}
	return s
}

func local(s *corev1.Service) {
	s.Spec.ExternalTrafficPolicy = corev1.ServiceExternalTrafficPolicyLocal
}

// node returns a ready node with the addresses 192.0.2.N and 2001:db8::N.
func node(n string, ports string) *corev1.Node {
	return &corev1.Node{
		ObjectMeta: metav1.ObjectMeta{Name: "n" + n, Annotations: map[string]string{Annotation: ports}},
		Status: corev1.NodeStatus{
			Addresses: []corev1.NodeAddress{
				{Type: corev1.NodeHostName, Address: "n" + n},
				{Type: corev1.NodeInternalIP, Address: "192.0.2." + n},
				{Type: corev1.NodeInternalIP, Address: "2001:db8::" + n},
			},
			Conditions: []corev1.NodeCondition{{Type: corev1.NodeReady, Status: corev1.ConditionTrue}},
		},
	}
}

func dead(n *corev1.Node) *corev1.Node {
	n.Status.Conditions[0].Status = corev1.ConditionUnknown
	return n
}

func shuttingDown(n *corev1.Node) *corev1.Node {
	n.Spec.Taints = []corev1.Taint{{Key: partition.TaintShuttingDown}}
	return n
}

// clouded replaces a node's addresses with an external address, which is also the daemon's address.
func clouded(n *corev1.Node) *corev1.Node {
	n.Annotations[cloudproviderapi.AnnotationAlphaProvidedIPAddr] = "203.0.113.1"
	n.Status.Addresses = []corev1.NodeAddress{{Type: corev1.NodeExternalIP, Address: "203.0.113.1"}}
	return n
}

func excluded(n *corev1.Node) *corev1.Node {
	n.Labels = map[string]string{corev1.LabelNodeExcludeBalancers: ""}
	return n
}

func TestAssign(t *testing.T) {
	class := func(class string) func(*corev1.Service) {
		return func(s *corev1.Service) { s.Spec.LoadBalancerClass = &class }
	}
	asks := func(ip string) func(*corev1.Service) {
		return func(s *corev1.Service) { s.Spec.LoadBalancerIP = ip }
	}
	three := []*corev1.Node{node("1", "tcp/80"), node("10", "tcp/80,tcp/443"), node("2", "tcp/80")}
	older := &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: "older"}, Status: node("9", "").Status}
	tests := map[string]struct {
		services  []*corev1.Service
		nodes     []*corev1.Node
		endpoints string // names of the nodes that have an endpoint
		want      string // a line for each Service
	}{
		"all nodes":                        {[]*corev1.Service{service("a", 1, 80)}, three, "", "a 192.0.2.1 192.0.2.2 192.0.2.10"},
		"a cloud knows external addresses": {[]*corev1.Service{service("a", 1, 80)}, []*corev1.Node{clouded(node("1", "tcp/80"))}, "", "a 203.0.113.1"},
		"all ports":                        {[]*corev1.Service{service("a", 1, 443, 80)}, three, "", "a 192.0.2.10"},
		"a node shuts down": {
			[]*corev1.Service{service("a", 1, 80)}, []*corev1.Node{node("1", "tcp/80"), shuttingDown(node("2", "tcp/80"))}, "", "a 192.0.2.1",
		},
		"taken": {
			[]*corev1.Service{service("young", 2, 80), service("old", 1, 80)},
			three, "", "old 192.0.2.1 192.0.2.2 192.0.2.10\nyoung: Service ns/old has port tcp/80 of the nodes.",
		},
		"who has a port keeps it": {
			[]*corev1.Service{service("old", 1, 80), got(service("young", 2, 80), Manager, "192.0.2.1")},
			three, "", "young 192.0.2.1 192.0.2.2 192.0.2.10\nold: Service ns/young has port tcp/80 of the nodes.",
		},
		"both sides of a partition gave one port": {
			[]*corev1.Service{got(service("young", 2, 80), Manager, "192.0.2.1"), got(service("old", 1, 80), Manager, "192.0.2.2")},
			three, "", "old 192.0.2.1 192.0.2.2 192.0.2.10\nyoung: Service ns/old has port tcp/80 of the nodes.",
		},
		"who has no address takes no port": {
			[]*corev1.Service{service("old", 1, 80, 6443), service("young", 2, 80)},
			three, "", "old: No node has port tcp/6443 free for Services.\nyoung 192.0.2.1 192.0.2.2 192.0.2.10",
		},
		"a port is added": {
			[]*corev1.Service{service("old", 1, 80), having(got(service("young", 2, 80, 443), Manager, "192.0.2.1", "192.0.2.2"), 80)},
			three, "", "young 192.0.2.1 (without tcp/443) 192.0.2.2 (without tcp/443) 192.0.2.10\nold: Service ns/young has port tcp/80 of the nodes.",
		},
		"a port is added that no node has": {
			[]*corev1.Service{having(got(service("a", 2, 80, 22), Manager, "192.0.2.1"), 80)},
			three[:1], "", "a 192.0.2.1 (without tcp/22): No node has port tcp/22 free for Services.",
		},
		"a port is added that another Service has": {
			[]*corev1.Service{having(got(service("a", 1, 443), Manager, "192.0.2.10"), 443), having(got(service("b", 2, 80, 443), Manager, "192.0.2.10"), 80)},
			three[1:2], "", "a 192.0.2.10\nb 192.0.2.10 (without tcp/443): Service ns/a has port tcp/443 of the nodes.",
		},
		"a port was added and a node lacks one of before": {
			[]*corev1.Service{having(got(service("a", 1, 80, 443), Manager, "192.0.2.10", "192.0.2.1"), 80, 443)}, three, "", "a 192.0.2.10",
		},
		"all ports are others": {
			[]*corev1.Service{having(got(service("a", 1, 81), Manager, "192.0.2.1"), 80)}, three, "", "a: No node has port tcp/81 free for Services.",
		},
		"another protocol is another port": {
			[]*corev1.Service{service("a", 1, 80), with(service("b", 2, 80), func(s *corev1.Service) { s.Spec.Ports[0].Protocol = corev1.ProtocolUDP })},
			[]*corev1.Node{node("1", "tcp/80,udp/80")}, "", "a 192.0.2.1\nb 192.0.2.1",
		},
		"port in the range of node ports": {
			[]*corev1.Service{service("a", 1, 30080), with(service("b", 2, 30081), func(s *corev1.Service) { s.Spec.Ports[0].NodePort = 30081 })},
			[]*corev1.Node{node("1", "tcp/30080,tcp/30081")}, "", "a: Port tcp/30080 may become another Service's node port: set nodePort to 30080, too.\nb 192.0.2.1",
		},
		"dead, excluded and older nodes": {
			[]*corev1.Service{service("a", 1, 80)},
			[]*corev1.Node{node("1", "tcp/80"), dead(node("2", "tcp/80")), excluded(node("3", "tcp/80")), older}, "", "a 192.0.2.1",
		},
		"dead nodes alone, and nothing to keep": {[]*corev1.Service{service("a", 1, 80)}, []*corev1.Node{dead(node("1", "tcp/80"))}, "", "a: No node with the Service's ports is ready."},
		"the only node restarts": {
			[]*corev1.Service{service("old", 1, 80), got(service("young", 2, 80), Manager, "192.0.2.1")},
			[]*corev1.Node{dead(node("1", "tcp/80"))}, "", "young 192.0.2.1\nold: Service ns/young has port tcp/80 of the nodes.",
		},
		"nodes that give none": {[]*corev1.Service{got(service("a", 1, 80), Manager, "192.0.2.1")}, []*corev1.Node{older}, "", "a"},
		"class ours":           {[]*corev1.Service{with(service("a", 1, 80), class(Class))}, []*corev1.Node{older}, "", "a: No node has port tcp/80 free for Services."},
		"class another's":      {[]*corev1.Service{with(service("a", 1, 80), class("example.com/lb"))}, three, "", ""},
		"another controller's address": {
			[]*corev1.Service{got(service("theirs", 1, 80), "metallb", "192.0.2.1"), service("ours", 2, 80)},
			three, "", "ours 192.0.2.1 192.0.2.2 192.0.2.10",
		},
		"Local":                        {[]*corev1.Service{with(service("a", 1, 80), local)}, three, "n2", "a 192.0.2.2"},
		"Local without endpoints":      {[]*corev1.Service{with(service("a", 1, 80), local)}, three, "", "a 192.0.2.1 192.0.2.2 192.0.2.10"},
		"Local, its only pod restarts": {[]*corev1.Service{with(got(service("a", 1, 80), Manager, "192.0.2.2"), local)}, three, "", "a 192.0.2.2"},
		"both families": {
			[]*corev1.Service{with(service("a", 1, 80), func(s *corev1.Service) {
				s.Spec.IPFamilies = []corev1.IPFamily{corev1.IPv6Protocol, corev1.IPv4Protocol}
			})},
			three[:1], "", "a 192.0.2.1 2001:db8::1",
		},
		"no address of the family": {
			[]*corev1.Service{with(service("a", 1, 80), func(s *corev1.Service) { s.Spec.IPFamilies = []corev1.IPFamily{corev1.IPv6Protocol} })},
			[]*corev1.Node{{ObjectMeta: three[0].ObjectMeta}}, "", "a: No node with the Service's ports has an address of the family [IPv6].",
		},
		"asks for a node's address": {[]*corev1.Service{with(service("a", 1, 80), asks("192.0.2.2"))}, three, "", "a 192.0.2.2"},
		"asks for another address": {
			[]*corev1.Service{with(service("a", 1, 80), asks("198.51.100.1"))},
			three, "", "a: No node with the Service's ports has the address 198.51.100.1 of spec.loadBalancerIP.",
		},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			var lines []string
			for _, a := range Assign(Cluster{
				Services: test.services, Nodes: test.nodes, NodePorts: utilnet.PortRange{Base: 30000, Size: 2768},
				HasEndpoint: func(_ *corev1.Service, node string) bool {
					return slices.Contains(strings.Fields(test.endpoints), node)
				},
			}) {
				line := a.Service.Name
				for _, i := range a.Ingress() {
					line += " " + i.IP
					for _, p := range PortsOf(a.Service) {
						if !HasPortAt(i, p) {
							line += " (without " + p.String() + ")"
						}
					}
				}
				if a.Reason != "" {
					line += ": " + a.Reason
				}
				lines = append(lines, line)
			}
			if got := strings.Join(lines, "\n"); got != test.want {
				t.Errorf("got\n%s\nwant\n%s", got, test.want)
			}
		})
	}
}

// Routes to a node's pods use the node's addresses.
func TestNodeAddressesDespiteAWrongAnnotation(t *testing.T) {
	n := node("1", "")
	n.Annotations[cloudproviderapi.AnnotationAlphaProvidedIPAddr] = "none"
	if got := fmt.Sprint(NodeAddresses(n)); got != "[192.0.2.1 2001:db8::1]" {
		t.Errorf("got %s", got)
	}
}

// A status is written once, and again when the ports change.
func TestDone(t *testing.T) {
	s := service("a", 1, 80, 443)
	assigned := func() Assignment {
		return Assign(Cluster{Services: []*corev1.Service{s}, Nodes: []*corev1.Node{node("1", "tcp/80,tcp/443")}})[0]
	}
	if assigned().Done() {
		t.Error("a pending Service is reported as done")
	}
	got(s, Manager)
	s.Status.LoadBalancer.Ingress = assigned().Ingress()
	vip := corev1.LoadBalancerIPModeVIP // the API server's default
	s.Status.LoadBalancer.Ingress[0].IPMode = &vip
	if a := assigned(); !a.Done() {
		t.Errorf("status %+v does not match %+v", s.Status, a.Ingress())
	}
	s.Spec.Ports = append(s.Spec.Ports, corev1.ServicePort{Port: 22})
	if a := assigned(); a.Done() || len(a.Addresses) != 1 {
		t.Errorf("after adding a port: %+v", a)
	}
	s.Status.LoadBalancer.Ingress = assigned().Ingress()
	if a := assigned(); !a.Done() || a.Reason == "" {
		t.Errorf("the status would be rewritten on every pass, or has no reason: %+v", a)
	}
}

func TestPorts(t *testing.T) {
	text := FormatPorts([]Port{{corev1.ProtocolTCP, 443}, {corev1.ProtocolUDP, 80}, {corev1.ProtocolTCP, 80}, {corev1.ProtocolTCP, 80}})
	if text != "tcp/80,udp/80,tcp/443" {
		t.Errorf("got %s", text)
	}
	for p, want := range map[Port]bool{{corev1.ProtocolTCP, 80}: true, {corev1.ProtocolTCP, 44}: false, {corev1.ProtocolUDP, 443}: false} {
		if HasPort(text, p) != want {
			t.Errorf("%s in %s: %t", p, text, !want)
		}
	}
	if FormatPorts(nil) != "" || HasPort("", Port{corev1.ProtocolTCP, 80}) {
		t.Error("an empty port list is not treated as empty")
	}
}

func TestTrimKeepsWhoWroteTheStatus(t *testing.T) {
	for manager, want := range map[string]bool{Manager: true, "metallb": false} {
		s := got(service("a", 1, 80), manager, "192.0.2.1")
		if _, err := Trim(s); err != nil || Serves(s) != want {
			t.Errorf("status written by %s: served %t, %v", manager, Serves(s), err)
		}
	}
}
