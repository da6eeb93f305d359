package provider

import (
	"context"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes/fake"
	cloudproviderapi "k8s.io/cloud-provider/api"
	nodecontroller "k8s.io/cloud-provider/controllers/node"
	"k8s.io/cloud-provider/controllers/nodelifecycle"
	controllersmetrics "k8s.io/component-base/metrics/prometheus/controllers"
)

// registered returns a Node as registered by a kubelet with an external cloud provider.
func registered(name, ip string, ready corev1.ConditionStatus) *corev1.Node {
	n := node(name, "")
	n.Annotations = map[string]string{cloudproviderapi.AnnotationAlphaProvidedIPAddr: ip}
	n.Spec.Taints = []corev1.Taint{{Key: cloudproviderapi.TaintExternalCloudProvider, Value: "true", Effect: corev1.TaintEffectNoSchedule}}
	n.Status.Addresses = []corev1.NodeAddress{{Type: corev1.NodeInternalIP, Address: ip}}
	n.Status.Conditions = []corev1.NodeCondition{{Type: corev1.NodeReady, Status: ready}}
	return n
}

// Upstream's controller retries after cloud errors.
func TestNodesAreCompleted(t *testing.T) {
	var asked atomic.Int32
	p, _ := sample(t, func(next http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if asked.Add(1) <= 2 {
				http.Error(w, "busy", http.StatusServiceUnavailable)
				return
			}
			next.ServeHTTP(w, r)
		})
	})
	client := fake.NewClientset(registered("n1", "192.0.2.1", corev1.ConditionTrue))
	factory := informers.NewSharedInformerFactory(client, 0)
	controller, err := nodecontroller.NewCloudNodeController(factory.Core().V1().Nodes(), client, p, time.Minute, 1, 1)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		controller.RunWithContext(ctx, controllersmetrics.NewControllerManagerMetrics("test"))
	}()
	defer func() {
		cancel()
		<-done
		factory.Shutdown()
	}()
	factory.Start(ctx.Done())

	var got *corev1.Node
	err = wait.PollUntilContextTimeout(ctx, 10*time.Millisecond, time.Minute, true, func(ctx context.Context) (bool, error) {
		got, err = client.CoreV1().Nodes().Get(ctx, "n1", metav1.GetOptions{})
		return err == nil && len(got.Spec.Taints) == 0 && len(got.Status.Addresses) == 3, err
	})
	if err != nil {
		t.Fatalf("%v: taints %v, addresses %v", err, got.Spec.Taints, got.Status.Addresses)
	}
	if got.Spec.ProviderID != "sample://m-1" || got.Labels[corev1.LabelTopologyZone] != "a" || got.Labels[corev1.LabelTopologyRegion] != "west" {
		t.Errorf("provider ID %s, labels %v", got.Spec.ProviderID, got.Labels)
	}
}

// Nodes are deleted when their machines are gone, and for no other reason.
func TestNodesOfGoneMachinesAreDeleted(t *testing.T) {
	var broken atomic.Bool
	var refused atomic.Int32
	p, owner := sample(t, func(next http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if broken.Load() {
				refused.Add(1)
				http.NotFound(w, r)
				return
			}
			next.ServeHTTP(w, r)
		})
	})
	client := fake.NewClientset(registered("n1", "192.0.2.1", corev1.ConditionUnknown), registered("n2", "192.0.2.2", corev1.ConditionUnknown))
	factory := informers.NewSharedInformerFactory(client, 0)
	controller, err := nodelifecycle.NewCloudNodeLifecycleController(factory.Core().V1().Nodes(), client, p, 10*time.Millisecond, 1)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	factory.Start(ctx.Done())
	go func() {
		defer close(done)
		controller.Run(ctx, controllersmetrics.NewControllerManagerMetrics("test"))
	}()
	defer func() {
		cancel()
		<-done
		factory.Shutdown()
	}()

	until := func(what string, met func() bool) {
		t.Helper()
		err := wait.PollUntilContextTimeout(ctx, 5*time.Millisecond, time.Minute, true, func(context.Context) (bool, error) { return met(), nil })
		if err != nil {
			t.Fatalf("%s: %v", what, err)
		}
	}
	has := func(name string) bool {
		t.Helper()
		_, err := client.CoreV1().Nodes().Get(ctx, name, metav1.GetOptions{})
		if err != nil && !apierrors.IsNotFound(err) {
			t.Fatal(err)
		}
		return err == nil
	}
	broken.Store(true)
	if err := owner.DeleteMachine(ctx, "m-1"); err != nil {
		t.Fatal(err)
	}
	until("ask for both machines, twice", func() bool { return refused.Load() > 4 })
	if !has("n1") || !has("n2") {
		t.Error("a Node was deleted while the cloud did not answer")
	}
	broken.Store(false)
	until("delete the Node whose machine is gone", func() bool { return !has("n1") })
	if !has("n2") {
		t.Error("a Node was deleted although its machine exists")
	}
}
