package nodes

import (
	"context"
	"errors"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	coordinationv1 "k8s.io/api/coordination/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/kubernetes/fake"
	typedcorev1 "k8s.io/client-go/kubernetes/typed/core/v1"
	"k8s.io/client-go/rest"
	kcmoptions "k8s.io/kubernetes/cmd/kube-controller-manager/app/options"
	"k8s.io/kubernetes/pkg/controller/nodelifecycle"
)

// noEvents is a client whose raw RESTClient requests fail. Only Events use them.
type noEvents struct {
	*fake.Clientset
	rest rest.Interface
}

type coreNoEvents struct {
	typedcorev1.CoreV1Interface
	rest rest.Interface
}

func (c noEvents) CoreV1() typedcorev1.CoreV1Interface {
	return coreNoEvents{c.Clientset.CoreV1(), c.rest}
}
func (c coreNoEvents) RESTClient() rest.Interface { return c.rest }

type refuse struct{}

func (refuse) RoundTrip(*http.Request) (*http.Response, error) { return nil, errors.New("no events") }

// The leader's clock is set back by two hours, so its Lease renewals look older than the previous
// ones. Upstream's node controller must still treat the nodes as healthy, and must taint a node
// that the leader marks as dead.
func TestClockSetBack(t *testing.T) {
	cfg := DefaultConfig()
	options, err := kcmoptions.NewKubeControllerManagerOptions()
	if err != nil {
		t.Fatal(err)
	}
	options.NodeLifecycleController.NodeMonitorGracePeriod.Duration = Never
	set := options.NodeLifecycleController
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		real, err := kubernetes.NewForConfig(&rest.Config{Host: "http://events.invalid", Transport: refuse{}})
		if err != nil {
			t.Fatal(err)
		}
		node := func(name string) *corev1.Node {
			n := testNode(corev1.ConditionTrue)
			n.Name, n.UID, n.Spec.Taints = name, types.UID(name), nil
			return n
		}
		client := noEvents{fake.NewClientset(node("a"), node("b")), real.CoreV1().RESTClient()}
		offset := 2 * time.Hour
		renew := func(names ...string) {
			for _, name := range names {
				lease := &coordinationv1.Lease{
					ObjectMeta: metav1.ObjectMeta{Name: name, Namespace: corev1.NamespaceNodeLease},
					Spec:       coordinationv1.LeaseSpec{RenewTime: new(metav1.NewMicroTime(time.Now().Add(offset)))},
				}
				leases := client.CoordinationV1().Leases(corev1.NamespaceNodeLease)
				if _, err := leases.Update(ctx, lease, metav1.UpdateOptions{}); err != nil {
					if _, err := leases.Create(ctx, lease, metav1.CreateOptions{}); err != nil {
						t.Error(err)
					}
				}
			}
		}
		renew("a", "b")
		factory := informers.NewSharedInformerFactory(client, 0)
		controller, err := nodelifecycle.NewNodeLifecycleController(ctx, factory.Coordination().V1().Leases(), factory.Core().V1().Pods(),
			factory.Core().V1().Nodes(), factory.Apps().V1().DaemonSets(), client, set.NodeMonitorPeriod.Duration, set.NodeStartupGracePeriod.Duration,
			set.NodeMonitorGracePeriod.Duration, set.NodeEvictionRate, set.SecondaryNodeEvictionRate, set.LargeClusterSizeThreshold, set.UnhealthyZoneThreshold)
		if err != nil {
			t.Fatal(err)
		}
		factory.Start(ctx.Done())
		factory.WaitForCacheSync(ctx.Done())
		done := make(chan struct{})
		go func() { defer close(done); controller.Run(ctx) }()
		pass := func(d time.Duration, names ...string) {
			for end := time.Now().Add(d); time.Now().Before(end); <-time.After(cfg.NodeGrace / leaseChecksPerGrace) {
				renew(names...)
			}
		}
		get := func(name string) *corev1.Node {
			n, err := client.CoreV1().Nodes().Get(ctx, name, metav1.GetOptions{})
			if err != nil {
				t.Fatal(err)
			}
			return n
		}
		pass(time.Minute, "a", "b")
		offset = 0
		pass(5*time.Minute, "a", "b")
		for _, name := range []string{"a", "b"} {
			if !isBack(get(name)) {
				t.Errorf("with the clock set back %s is %+v, taints %v", name, nodeReady(get(name)), get(name).Spec.Taints)
			}
		}
		if data := markNodeDead(get("b"), 1, time.Now()); data != nil {
			if _, err := client.CoreV1().Nodes().Patch(ctx, "b", types.StrategicMergePatchType, data, metav1.PatchOptions{}, "status"); err != nil {
				t.Fatal(err)
			}
		}
		pass(10*time.Second, "a")
		if !isEvicted(get("b")) || isEvicted(get("a")) {
			t.Errorf("want only b tainted after it was marked dead: taints of a %v, of b %v", get("a").Spec.Taints, get("b").Spec.Taints)
		}
		cancel()
		<-done
		factory.Shutdown()
	})
}
