package announce

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/mootkube/moot/sched/loadbalancer"
)

func pool(t testing.TB, text string) loadbalancer.Pool {
	t.Helper()
	var p loadbalancer.Pool
	if err := p.Set(text); err != nil {
		t.Fatal(err)
	}
	return p
}

// service returns a Service with addresses assigned by the leader.
func service(name string, addresses ...string) *corev1.Service {
	s := &corev1.Service{
		ObjectMeta: metav1.ObjectMeta{Namespace: "ns", Name: name, ManagedFields: []metav1.ManagedFieldsEntry{
			{Manager: loadbalancer.Manager, FieldsV1: metav1.NewFieldsV1(`{"f:status":{"f:loadBalancer":{"f:ingress":{}}}}`)},
		}},
		Spec: corev1.ServiceSpec{Type: corev1.ServiceTypeLoadBalancer},
	}
	for _, a := range addresses {
		s.Status.LoadBalancer.Ingress = append(s.Status.LoadBalancer.Ingress, corev1.LoadBalancerIngress{IP: a})
	}
	return s
}

func local(s *corev1.Service) *corev1.Service {
	s.Spec.ExternalTrafficPolicy = corev1.ServiceExternalTrafficPolicyLocal
	return s
}

// node returns a Node that announces a pool. Its daemon's start time is 1.
func node(name, pool string) *corev1.Node {
	return &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: name, Annotations: map[string]string{
		ReadyAnnotation: "1", loadbalancer.PoolAnnotation: pool,
	}}}
}

func TestChoose(t *testing.T) {
	const all = "192.0.2.50-192.0.2.60"
	excluded := node("n4", all)
	excluded.Labels = map[string]string{corev1.LabelNodeExcludeBalancers: ""}
	foreign := service("foreign", "192.0.2.51")
	foreign.ManagedFields[0].Manager = "metallb"
	excluded.Status.Addresses = []corev1.NodeAddress{{Type: corev1.NodeInternalIP, Address: "192.0.2.52"}}
	nodes := []*corev1.Node{node("n1", all), node("n2", all), node("n3", "198.51.100.7"), excluded, node("n5", all)}
	tests := map[string]struct {
		services []*corev1.Service
		alive    string // members as name/start time
		pods     string // service/node
		want     string // the candidates to announce 192.0.2.50
	}{
		"with the address in their pool": {[]*corev1.Service{service("a", "192.0.2.50")}, "n1/1 n2/1 n3/1 n4/1 n5/1", "", "n1 n2 n5"},
		"that are alive":                 {[]*corev1.Service{service("a", "192.0.2.50")}, "n1/1 n3/1", "", "n1"},
		"whose daemon is ready":          {[]*corev1.Service{service("a", "192.0.2.50")}, "n1/2 n2/1", "", "n2"},
		"nobody":                         {[]*corev1.Service{service("a", "192.0.2.50")}, "n3/1", "", ""},
		"another controller's":           {[]*corev1.Service{foreign}, "n1/1", "", ""},
		"not in the pool":                {[]*corev1.Service{service("a", "192.0.2.1")}, "n1/1", "", ""},
		"never a node's own":             {[]*corev1.Service{service("a", "192.0.2.52", "192.0.2.50")}, "n1/1", "", "n1"},
		"Local, with a pod":              {[]*corev1.Service{local(service("a", "192.0.2.50"))}, "n1/1 n2/1 n5/1", "a/n2 a/n3", "n2"},
		"Local, without one":             {[]*corev1.Service{local(service("a", "192.0.2.50"))}, "n1/1 n2/1", "a/n5", ""},
		"shared, with most pods": {
			[]*corev1.Service{local(service("a", "192.0.2.50")), local(service("b", "192.0.2.50")), service("c", "192.0.2.50")},
			"n1/1 n2/1 n5/1", "a/n1 a/n2 b/n2 b/n5", "n2",
		},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			c := cluster{nodes: nodes, services: test.services, hasEndpoint: func(s *corev1.Service, node string) bool {
				return slices.Contains(strings.Fields(test.pods), s.Name+"/"+node)
			}}
			for _, n := range nodes {
				m := Member{Name: n.Name, StartTime: "1"}
				for word := range strings.FieldsSeq(test.alive) {
					if name, startTime, _ := strings.Cut(word, "/"); name == n.Name {
						m.Alive, m.StartTime = true, startTime
					}
				}
				c.members = append(c.members, m)
			}
			got := choose(c, pool(t, all))
			if len(got) > 1 || got[netip.MustParseAddr("192.0.2.50")].from != test.want {
				t.Errorf("candidates are %v, want %q", got, test.want)
			}
		})
	}
}

// Addresses are spread over the nodes. When a node leaves, only its addresses move.
func TestChoicesStay(t *testing.T) {
	const addresses = "192.0.2.1-192.0.2.200"
	c := cluster{}
	for i := range 200 {
		c.services = append(c.services, service(fmt.Sprint(i), fmt.Sprintf("192.0.2.%d", i+1)))
	}
	for i := range 5 {
		name := fmt.Sprintf("n%d", i+1)
		c.nodes, c.members = append(c.nodes, node(name, addresses)), append(c.members, Member{name, "1", true})
	}
	before := choose(c, pool(t, addresses))
	count := map[string]int{}
	for _, chosen := range before {
		count[chosen.node]++
	}
	for name, n := range count {
		if len(count) != 5 || n < 20 || n > 70 {
			t.Errorf("%s announces %d of 200 addresses", name, n)
		}
	}
	c.members[2].Alive = false
	for a, chosen := range choose(c, pool(t, addresses)) {
		if was := before[a].node; chosen.node == "n3" || was != "n3" && was != chosen.node {
			t.Errorf("%s moved from %s to %s", a, was, chosen.node)
		}
	}
}
