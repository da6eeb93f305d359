package services

import (
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"
	utilnet "k8s.io/apimachinery/pkg/util/net"
	"k8s.io/client-go/kubernetes/fake"
	clienttesting "k8s.io/client-go/testing"
	"k8s.io/kubernetes/pkg/api/legacyscheme"
	"k8s.io/kubernetes/pkg/apis/core"
	_ "k8s.io/kubernetes/pkg/apis/core/install"
	serviceregistry "k8s.io/kubernetes/pkg/registry/core/service"
)

func service(name string, age int, ip string, ports ...int32) *corev1.Service {
	s := &corev1.Service{
		ObjectMeta: metav1.ObjectMeta{Name: name, Namespace: "ns", UID: types.UID(name), CreationTimestamp: metav1.NewTime(at(float64(-age)))},
		Spec:       corev1.ServiceSpec{Type: corev1.ServiceTypeNodePort, ClusterIP: ip, ClusterIPs: []string{ip}},
	}
	for i, p := range ports {
		s.Spec.Ports = append(s.Spec.Ports, corev1.ServicePort{Name: fmt.Sprint("p", i), Port: int32(80 + i), NodePort: p})
	}
	return s
}

func TestFindConflicts(t *testing.T) {
	udp := service("udp", 1, "10.0.0.9", 30001)
	udp.Spec.Ports[0].Protocol = corev1.ProtocolUDP
	both := service("both", 1, "10.0.0.8", 30100, 30100) // one number for two protocols
	both.Spec.Ports[1].Protocol = corev1.ProtocolUDP
	checked := service("checked", 1, "10.0.0.7", 30200)
	checked.Spec.HealthCheckNodePort = 30001
	tests := map[string]struct {
		services []*corev1.Service
		want     string
	}{
		"health checks":    {[]*corev1.Service{service("old", 2, "10.0.0.1", 30001), checked}, "[checked false map[30001:30000]]"},
		"of the older one": {[]*corev1.Service{checked, service("young", 0, "10.0.0.1", 30001)}, "[young false map[30001:30000]]"},
		"none":             {[]*corev1.Service{service("a", 2, "10.0.0.1", 30000), service("b", 1, "10.0.0.2", 30001)}, "[]"},
		"headless":         {[]*corev1.Service{service("a", 2, corev1.ClusterIPNone), service("b", 1, corev1.ClusterIPNone)}, "[]"},
		"address, younger": {[]*corev1.Service{service("young", 1, "10.0.0.1"), service("old", 2, "10.0.0.1")}, "[young true map[]]"},
		"same age, by UID": {[]*corev1.Service{service("b", 1, "10.0.0.1"), service("a", 1, "10.0.0.1")}, "[b true map[]]"},
		"node port":        {[]*corev1.Service{service("old", 3, "10.0.0.1", 30000), service("other", 2, "10.0.0.2", 30001), service("young", 1, "10.0.0.3", 30000)}, "[young false map[30000:30002]]"},
		"three of one":     {[]*corev1.Service{service("a", 3, "10.0.0.1", 30000), service("b", 2, "10.0.0.2", 30000), service("c", 1, "10.0.0.3", 30000)}, "[b false map[30000:30001] c false map[30000:30002]]"},
		"other protocol":   {[]*corev1.Service{service("a", 2, "10.0.0.1", 30001), udp}, "[]"},
		"one service":      {[]*corev1.Service{both}, "[]"},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			var got []string
			for _, x := range findConflicts(test.services, utilnet.PortRange{Base: 30000, Size: 2768}) {
				got = append(got, fmt.Sprint(x.service.Name, " ", x.ip, " ", x.ports))
			}
			if fmt.Sprint(got) != test.want {
				t.Errorf("got %v, want %s", got, test.want)
			}
		})
	}
}

func TestInterruptedMoveIsFinished(t *testing.T) {
	old, young := service("old", 2, "10.0.0.1"), service("young", 1, "10.0.0.1", 30000)
	young.Spec.Selector = map[string]string{"app": "young"}
	client := fake.NewClientset(old, young)
	updates := 0
	client.PrependReactor("update", "services", func(clienttesting.Action) (bool, runtime.Object, error) {
		updates++ // another controller writes the Service as soon as it changes
		return updates == 2 || updates == 3, nil, apierrors.NewConflict(corev1.Resource("services"), "young", nil)
	})
	u := conflictResolver{client: client, log: slog.New(slog.DiscardHandler), nodePorts: utilnet.PortRange{Base: 30000, Size: 2768}}
	list := func() (all []*corev1.Service) {
		found, err := client.CoreV1().Services("ns").List(t.Context(), metav1.ListOptions{})
		if err != nil {
			t.Fatal(err)
		}
		for i := range found.Items {
			all = append(all, &found.Items[i])
		}
		return all
	}
	if u.repair(t.Context(), list()) {
		t.Error("repair succeeded although every write conflicted")
	}
	if !u.repair(t.Context(), list()) {
		t.Error("the second repair did not finish the move")
	}
	got, err := client.CoreV1().Services("ns").Get(t.Context(), "young", metav1.GetOptions{})
	if err != nil || got.Spec.Type != corev1.ServiceTypeNodePort || got.Spec.ExternalName != "" || got.Spec.Selector["app"] != "young" ||
		got.Spec.Ports[0].NodePort != 30000 || len(got.Annotations) > 0 {
		t.Errorf("got Service %+v, %v", got, err)
	}
}

func TestMovedServiceHasNoAddressForAMoment(t *testing.T) {
	old, young := service("old", 2, "10.0.0.1", 30000), service("young", 1, "10.0.0.1", 30000)
	client := fake.NewClientset(old, young)
	u := conflictResolver{client: client, log: slog.New(slog.DiscardHandler), nodePorts: utilnet.PortRange{Base: 30000, Size: 2768}}
	if !u.repair(t.Context(), []*corev1.Service{young, old}) {
		t.Fatal("not repaired")
	}
	var steps []string
	for _, a := range client.Actions() {
		steps = append(steps, a.GetVerb()+" "+a.GetResource().Resource)
	}
	if fmt.Sprint(steps) != "[update services update services create events]" {
		t.Errorf("steps %v", steps)
	}
	got, err := client.CoreV1().Services("ns").Get(t.Context(), "young", metav1.GetOptions{})
	if err != nil || got.Spec.Type != corev1.ServiceTypeNodePort || got.Spec.ClusterIP != "" || got.Spec.Ports[0].NodePort != 30001 || got.Spec.ExternalName != "" || len(got.Annotations) > 0 {
		t.Errorf("got Service %+v, %v", got, err)
	}
	if young.Spec.ClusterIP != "10.0.0.1" || young.Spec.Ports[0].NodePort != 30000 {
		t.Error("the informer's object was changed")
	}
}

// Every step must pass API validation, whichever features the Service uses.
func TestMovesAreValid(t *testing.T) {
	ranges := utilnet.PortRange{Base: 20000, Size: 2768}
	balanced := func(change func(*corev1.ServiceSpec)) *corev1.Service {
		s := service("young", 1, "10.0.0.2", 20001)
		s.Spec.Type, s.Spec.Selector = corev1.ServiceTypeLoadBalancer, map[string]string{"app": "young"}
		change(&s.Spec)
		legacyscheme.Scheme.Default(s)
		return s
	}
	class := "example.com/balancer"
	tests := map[string]*corev1.Service{
		"source ranges":    balanced(func(s *corev1.ServiceSpec) { s.LoadBalancerSourceRanges = []string{"10.1.0.0/16"}; sameIP(s) }),
		"class":            balanced(func(s *corev1.ServiceSpec) { s.LoadBalancerClass = &class; sameIP(s) }),
		"external address": balanced(func(s *corev1.ServiceSpec) { s.ExternalIPs = []string{"192.0.2.7"}; sameIP(s) }),
		"session affinity": balanced(func(s *corev1.ServiceSpec) { s.SessionAffinity = corev1.ServiceAffinityClientIP; sameIP(s) }),
		"cluster address alone": balanced(func(s *corev1.ServiceSpec) {
			s.Type, s.Ports[0].NodePort = corev1.ServiceTypeClusterIP, 0
			sameIP(s)
		}),
		"node port": balanced(func(s *corev1.ServiceSpec) { s.Ports[0].NodePort = 20000 }),
		"health checks": balanced(func(s *corev1.ServiceSpec) {
			s.ExternalTrafficPolicy, s.HealthCheckNodePort = corev1.ServiceExternalTrafficPolicyLocal, 20000
		}),
		"health checks and address": balanced(func(s *corev1.ServiceSpec) {
			s.ExternalTrafficPolicy, s.HealthCheckNodePort = corev1.ServiceExternalTrafficPolicyLocal, 20003
			sameIP(s)
		}),
	}
	for name, young := range tests {
		t.Run(name, func(t *testing.T) {
			old := service("old", 2, "10.0.0.1", 20000)
			client := fake.NewClientset(old, young)
			client.PrependReactor("update", "services", validated(t, client))
			u := conflictResolver{client: client, log: slog.New(slog.DiscardHandler), nodePorts: ranges}
			if !u.repair(t.Context(), []*corev1.Service{young, old}) {
				t.Fatal("not repaired")
			}
			got, err := client.CoreV1().Services("ns").Get(t.Context(), "young", metav1.GetOptions{})
			if err != nil {
				t.Fatal(err)
			}
			if left := findConflicts([]*corev1.Service{old, got}, ranges); len(left) > 0 {
				t.Errorf("the Service still conflicts with the older one: %+v", got.Spec)
			}
			want := young.Spec.DeepCopy()
			want.ClusterIP, want.ClusterIPs = got.Spec.ClusterIP, got.Spec.ClusterIPs
			if got.Spec.Type != want.Type || !maps.Equal(got.Spec.Selector, want.Selector) || !slices.Equal(got.Spec.LoadBalancerSourceRanges, want.LoadBalancerSourceRanges) {
				t.Errorf("got spec %+v, want %+v", got.Spec, *want)
			}
			for _, p := range nodePorts(got) {
				if !ranges.Contains(int(p.port)) {
					t.Errorf("port %d is outside of %s", p.port, &ranges)
				}
			}
			if young.Spec.HealthCheckNodePort == 20003 && got.Spec.HealthCheckNodePort != 20003 {
				t.Errorf("the health check port moved to %d without a conflict", got.Spec.HealthCheckNodePort)
			}
		})
	}
}

func sameIP(s *corev1.ServiceSpec) { s.ClusterIP, s.ClusterIPs = "10.0.0.1", []string{"10.0.0.1"} }

// validated applies upstream's validation to an update. Like the API server, it allocates an
// address to a Service that needs one.
func validated(t *testing.T, client *fake.Clientset) clienttesting.ReactionFunc {
	internal := func(s *corev1.Service) *core.Service {
		s = s.DeepCopy()
		s.ResourceVersion = "5"
		legacyscheme.Scheme.Default(s)
		out := &core.Service{}
		if err := legacyscheme.Scheme.Convert(s, out, nil); err != nil {
			t.Fatal(err)
		}
		return out
	}
	return func(action clienttesting.Action) (bool, runtime.Object, error) {
		after := action.(clienttesting.UpdateAction).GetObject().(*corev1.Service)
		found, err := client.Tracker().Get(corev1.SchemeGroupVersion.WithResource("services"), after.Namespace, after.Name)
		if err != nil {
			return true, nil, err
		}
		if after.Spec.Type != corev1.ServiceTypeExternalName && after.Spec.ClusterIP == "" {
			after.Spec.ClusterIP, after.Spec.ClusterIPs = "10.0.0.99", []string{"10.0.0.99"}
		}
		to, from := internal(after), internal(found.(*corev1.Service))
		serviceregistry.Strategy.PrepareForUpdate(t.Context(), to, from)
		if errs := serviceregistry.Strategy.ValidateUpdate(t.Context(), to, from); len(errs) > 0 {
			return true, nil, errs.ToAggregate()
		}
		return false, nil, nil
	}
}

// at returns a time relative to the tests' fixed start time.
func at(seconds float64) time.Time {
	return time.Unix(1_800_000_000, 0).Add(time.Duration(seconds * float64(time.Second)))
}
