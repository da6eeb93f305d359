package ports

import (
	"fmt"
	"net"
	"net/netip"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/mootkube/moot/sched/loadbalancer"
)

func service(app string, ports ...int32) *corev1.Service {
	s := &corev1.Service{
		ObjectMeta: metav1.ObjectMeta{Namespace: "ns", Name: app},
		Spec:       corev1.ServiceSpec{Type: corev1.ServiceTypeLoadBalancer, Selector: map[string]string{"app": app}, IPFamilies: []corev1.IPFamily{corev1.IPv4Protocol}},
	}
	for _, p := range ports {
		s.Spec.Ports = append(s.Spec.Ports, corev1.ServicePort{Port: p})
	}
	return s
}

func pod(app string, hostNetwork bool, hostPort int32) *corev1.Pod {
	return &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{Namespace: "ns", Name: app, Labels: map[string]string{"app": app}},
		Spec: corev1.PodSpec{HostNetwork: hostNetwork, Containers: []corev1.Container{
			{Ports: []corev1.ContainerPort{{HostPort: hostPort, Protocol: corev1.ProtocolTCP}}},
		}},
	}
}

func TestWanted(t *testing.T) {
	other := service("web", 80)
	other.Status.LoadBalancer.Ingress = []corev1.LoadBalancerIngress{{IP: "198.51.100.1"}}
	var none, pool loadbalancer.Pool
	if err := pool.Set("192.0.2.50"); err != nil {
		t.Fatal(err)
	}
	tests := map[string]struct {
		pool     loadbalancer.Pool
		services []*corev1.Service
		pods     []*corev1.Pod
		want     map[loadbalancer.Port]use
	}{
		"two ports":                  {none, []*corev1.Service{service("web", 80, 443)}, nil, map[loadbalancer.Port]use{tcp(80): reserved, tcp(443): reserved}},
		"has an address elsewhere":   {none, []*corev1.Service{other}, nil, map[loadbalancer.Port]use{}},
		"host port of another pod":   {none, []*corev1.Service{service("web", 80)}, []*corev1.Pod{pod("db", false, 80)}, map[loadbalancer.Port]use{tcp(80): refused}},
		"host port of its own pod":   {none, []*corev1.Service{service("web", 80)}, []*corev1.Pod{pod("web", false, 80)}, map[loadbalancer.Port]use{tcp(80): reserved}},
		"its pod listens there":      {none, []*corev1.Service{service("web", 80)}, []*corev1.Pod{pod("web", true, 80)}, map[loadbalancer.Port]use{tcp(80): served}},
		"another pod listens there":  {none, []*corev1.Service{service("web", 80)}, []*corev1.Pod{pod("web", true, 80), pod("db", true, 80)}, map[loadbalancer.Port]use{tcp(80): refused}},
		"another pod's other port":   {none, []*corev1.Service{service("web", 80)}, []*corev1.Pod{pod("db", true, 81)}, map[loadbalancer.Port]use{tcp(80): reserved}},
		"addresses of a pool":        {pool, []*corev1.Service{service("web", 80)}, nil, map[loadbalancer.Port]use{}},
		"one of two Services has it": {none, []*corev1.Service{service("web", 80), service("db", 80)}, []*corev1.Pod{pod("db", true, 80)}, map[loadbalancer.Port]use{tcp(80): served}},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			if got := wanted(test.pool, test.services, test.pods); fmt.Sprint(got) != fmt.Sprint(test.want) {
				t.Errorf("got %v, want %v", got, test.want)
			}
		})
	}
}

func tcp(n int32) loadbalancer.Port {
	return loadbalancer.Port{Protocol: corev1.ProtocolTCP, Number: n}
}

// A server finds its port free when it restarts, and when it starts at boot.
func TestPortsOfServersThatRestart(t *testing.T) {
	own, now := netip.MustParseAddr("127.0.0.1"), time.Now()
	number, end, err := listen(t.Context(), corev1.ProtocolTCP, net.JoinHostPort(own.String(), "0"), false)
	if err != nil {
		t.Fatal(err)
	}
	p := tcp(number)
	table := &table{addrs: []netip.Addr{own}, start: now.Add(-time.Hour), reservations: map[loadbalancer.Port]reservation{}, used: map[loadbalancer.Port]time.Time{}}
	defer table.close()
	step := func(after time.Duration, want bool, what string) {
		t.Helper()
		if have := table.sync(now.Add(after), map[loadbalancer.Port]use{p: reserved}, ""); (len(have) == 1) != want {
			t.Errorf("%s: reserved %v", what, have)
		}
	}
	step(0, false, "the server listens")
	if err := end(); err != nil {
		t.Fatal(err)
	}
	step(time.Second, false, "it is stopped")
	step(quietFor, true, "it has been gone for a while")
	step(quietFor, true, "nothing has changed")
	table.sync(now, nil, "")
	step(quietFor, true, "wanted again")

	table.close()
	table.start = now
	step(time.Second, false, "the machine has just started")
	if have := table.sync(now, map[loadbalancer.Port]use{p: reserved}, p.String()); len(have) != 1 {
		t.Error("a reservation from before the reboot is lost")
	}
	table.never = []loadbalancer.Port{p}
	step(time.Hour, false, "it is the daemon's own")
}
