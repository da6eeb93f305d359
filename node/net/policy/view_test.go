package policy

import (
	"fmt"
	"maps"
	"net/netip"
	"testing"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/mootkube/moot/ebpf"
	"github.com/mootkube/moot/node/net/host"
)

func running(name, uid, ip string) *corev1.Pod {
	p := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: "shop", Name: name, UID: types.UID(uid)}, Spec: corev1.PodSpec{NodeName: "n1"}}
	if ip != "" {
		p.Status.PodIPs = []corev1.PodIP{{IP: ip}}
	}
	return p
}

func asks(name, uid, device, ip string) request {
	return request{pod: host.NewPod{Namespace: "shop", Name: name, UID: uid, Interface: device, Addresses: []netip.Addr{netip.MustParseAddr(ip)}}}
}

// An interface belongs to one pod, even if the API has stale addresses.
func TestPodsAreFoundAtTheirDevices(t *testing.T) {
	devices := map[string]int{"veth1": 11, "veth2": 12}
	v := &view{
		node:   "n1",
		device: func(name string) (int, bool) { index, is := devices[name]; return index, is },
		route: func(of []netip.Addr) (int, bool) {
			index, is := map[string]int{"[10.42.0.2]": 11, "[10.42.0.3]": 12}[fmt.Sprint(of)]
			return index, is
		},
	}
	static := running("static", "mirror", "")
	static.Annotations = map[string]string{configHash: "hash"}
	forged := running("forged", "f", "")
	forged.Annotations = map[string]string{configHash: "a"}
	for _, c := range []struct {
		name    string
		pods    []*corev1.Pod
		waiting []request
		before  map[types.UID]attachment
		want    map[types.UID]int
	}{
		{name: "a pod of a process before", pods: []*corev1.Pod{running("a", "a", "10.42.0.2")}, want: map[types.UID]int{"a": 11}},
		{name: "a new pod", pods: []*corev1.Pod{running("a", "a", "")}, waiting: []request{asks("a", "a", "veth1", "10.42.0.2")}, want: map[types.UID]int{"a": 11}},
		{name: "its address was another's before a reboot", pods: []*corev1.Pod{running("b", "b", "10.42.0.2"), running("a", "a", "")},
			waiting: []request{asks("a", "a", "veth1", "10.42.0.2")}, want: map[types.UID]int{"a": 11}},
		{name: "who was taken for its owner", pods: []*corev1.Pod{running("b", "b", "10.42.0.2"), running("a", "a", "")},
			before: map[types.UID]attachment{"b": {device: 11}}, waiting: []request{asks("a", "a", "veth1", "10.42.0.2")}, want: map[types.UID]int{"a": 11}},
		{name: "a sandbox made again", pods: []*corev1.Pod{running("a", "a", "10.42.0.2")},
			before: map[types.UID]attachment{"a": {device: 11}}, waiting: []request{asks("a", "a", "veth2", "10.42.0.3")}, want: map[types.UID]int{"a": 12}},
		{name: "a static pod", pods: []*corev1.Pod{static}, waiting: []request{asks("static", "hash", "veth1", "10.42.0.2")}, want: map[types.UID]int{"mirror": 11}},
		{name: "a runtime that tells no UID", pods: []*corev1.Pod{running("a", "a", "")}, waiting: []request{asks("a", "", "veth1", "10.42.0.2")}, want: map[types.UID]int{"a": 11}},
		{name: "the pod of that name before", pods: []*corev1.Pod{running("a", "old", "")}, waiting: []request{asks("a", "new", "veth1", "10.42.0.2")}, want: map[types.UID]int{}},
		{name: "somebody else's annotation", pods: []*corev1.Pod{forged, running("a", "a", "")}, waiting: []request{asks("a", "a", "veth1", "10.42.0.2")}, want: map[types.UID]int{"a": 11}},
		{name: "gone", before: map[types.UID]attachment{"a": {device: 11}}, want: map[types.UID]int{}},
	} {
		t.Run(c.name, func(t *testing.T) {
			local := map[types.UID]attachment{}
			maps.Copy(local, c.before)
			v.attach(c.pods, local, c.waiting)
			got := map[types.UID]int{}
			for id, at := range local {
				got[id] = at.device
			}
			if fmt.Sprint(got) != fmt.Sprint(c.want) {
				t.Errorf("pods by interface: got %v, want %v", got, c.want)
			}
		})
	}
}

// While its own daemon is silent, a pod is sent to the DNS and API of other nodes.
func TestEgressPoliciesAllowTheDaemons(t *testing.T) {
	slice := func(namespace, service, addr string, protocol corev1.Protocol, port int32) *discoveryv1.EndpointSlice {
		return &discoveryv1.EndpointSlice{
			ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Labels: map[string]string{discoveryv1.LabelServiceName: service}},
			Endpoints:  []discoveryv1.Endpoint{{Addresses: []string{addr}}},
			Ports:      []discoveryv1.EndpointPort{{Protocol: &protocol, Port: &port}},
		}
	}
	a := netip.MustParseAddr
	nodes := []node{{own: []netip.Addr{a("192.0.2.9")}, gateways: []netip.Addr{a("10.42.9.1")}}}
	out := compile(cluster{
		policies: []*networkingv1.NetworkPolicy{{ObjectMeta: metav1.ObjectMeta{Namespace: "shop"}, Spec: networkingv1.NetworkPolicySpec{
			PolicyTypes: []networkingv1.PolicyType{networkingv1.PolicyTypeIngress, networkingv1.PolicyTypeEgress},
		}}},
		pods:  []pod{{kind: &kind{namespace: "shop"}, device: 1}},
		nodes: nodes,
		daemons: daemonsOf([]*discoveryv1.EndpointSlice{
			slice("kube-system", "kube-dns", "10.42.9.1", corev1.ProtocolUDP, 53),
			slice("default", "kubernetes", "192.0.2.9", corev1.ProtocolTCP, 6443),
			slice("kube-system", "kube-dns", "10.42.9.7", corev1.ProtocolUDP, 53),
			slice("shop", "kubernetes", "192.0.2.9", corev1.ProtocolTCP, 443),
		}, nodes),
	}, newNumbers())
	for _, c := range []struct {
		to       string
		protocol ebpf.Protocol
		want     bool
	}{
		{"10.42.9.1:53", ebpf.UDP, true}, {"192.0.2.9:6443", ebpf.TCP, true},
		{"10.42.9.1:22", ebpf.TCP, false}, {"192.0.2.9:10250", ebpf.TCP, false},
		{"10.42.9.7:53", ebpf.UDP, false}, {"192.0.2.9:443", ebpf.TCP, false},
	} {
		peer := netip.MustParseAddrPort(c.to)
		if got := passes(out, out.Pods[1].Egress, peer.Addr(), c.protocol, peer.Port()); got != c.want {
			t.Errorf("egress to %s: %t", c.to, got)
		}
		if passes(out, out.Pods[1].Ingress, peer.Addr(), c.protocol, peer.Port()) {
			t.Errorf("ingress from %s is allowed", c.to)
		}
	}
}
