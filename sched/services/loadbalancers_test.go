package services

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes/fake"
	clienttesting "k8s.io/client-go/testing"
	"k8s.io/client-go/tools/record"

	"github.com/mootkube/moot/sched/loadbalancer"
)

func newBalancers(services ...*corev1.Service) (*balancers, *fake.Clientset, *record.FakeRecorder) {
	client := fake.NewClientset()
	for _, s := range services {
		if err := client.Tracker().Add(s); err != nil {
			panic(err)
		}
	}
	events := record.NewFakeRecorder(10)
	return &balancers{log: slog.New(slog.DiscardHandler), client: client, events: events, known: map[types.UID]*balancerState{}}, client, events
}

func writes(client *fake.Clientset) (out []clienttesting.PatchAction) {
	for _, a := range client.Actions() {
		if p, ok := a.(clienttesting.PatchAction); ok {
			out = append(out, p)
		}
	}
	return out
}

func TestAddressesAreWrittenWhenTheyDiffer(t *testing.T) {
	s := service("web", 1, "10.0.0.1")
	s.ResourceVersion = "7"
	b, client, _ := newBalancers(s)
	b.reconcile(t.Context(), at(0), []loadbalancer.Assignment{{Service: s, Addresses: []string{"192.0.2.1", "192.0.2.2"}}})
	got, err := client.CoreV1().Services("ns").Get(t.Context(), "web", metav1.GetOptions{})
	if err != nil || fmt.Sprint(loadbalancer.Addresses(got)) != "[192.0.2.1 192.0.2.2]" {
		t.Fatalf("status %+v, %v", got.Status, err)
	}
	patch := writes(client)[0]
	var sent struct{ Metadata metav1.ObjectMeta }
	if err := json.Unmarshal(patch.GetPatch(), &sent); err != nil || sent.Metadata.ResourceVersion != "7" || patch.GetSubresource() != "status" {
		t.Errorf("the patch would undo a concurrent write: %s, %v", patch.GetPatch(), err)
	}
	b.reconcile(t.Context(), at(1), []loadbalancer.Assignment{{Service: got, Addresses: []string{"192.0.2.1", "192.0.2.2"}}})
	if n := len(writes(client)); n != 1 {
		t.Errorf("%d writes", n)
	}
	b.reconcile(t.Context(), at(2), []loadbalancer.Assignment{{Service: got, Reason: "It is pending."}})
	if got, err = client.CoreV1().Services("ns").Get(t.Context(), "web", metav1.GetOptions{}); err != nil || len(got.Status.LoadBalancer.Ingress) != 0 {
		t.Errorf("status %+v, %v", got.Status, err)
	}
}

// The leader does not fight a controller that keeps removing the addresses.
func TestNoFightOverAddresses(t *testing.T) {
	s := service("web", 1, "10.0.0.1")
	b, client, _ := newBalancers(s)
	for i := range 100 {
		b.reconcile(t.Context(), at(float64(i)/10), []loadbalancer.Assignment{{Service: s, Addresses: []string{"192.0.2.1"}}})
	}
	if n := len(writes(client)); n != statusBurst {
		t.Errorf("%d writes within 10 s, want %d", n, statusBurst)
	}
}

func TestPendingServicesGetAnEvent(t *testing.T) {
	s := service("web", 1, "10.0.0.1")
	b, _, events := newBalancers(s)
	reconcile := func(after time.Duration, reason string) time.Duration {
		return b.reconcile(t.Context(), at(after.Seconds()), []loadbalancer.Assignment{{Service: s, Reason: reason}})
	}
	if next := reconcile(0, "One."); next != pendingFor || len(events.Events) != 0 {
		t.Errorf("next pass in %s, %d Events", next, len(events.Events))
	}
	reconcile(pendingFor, "One.")
	reconcile(2*pendingFor, "One.")
	reconcile(3*pendingFor, "Two.")
	reconcile(4*pendingFor, "Two.")
	reconcile(5*pendingFor, "")
	close(events.Events)
	var got []string
	for e := range events.Events {
		got = append(got, e)
	}
	if fmt.Sprint(got) != "[Warning LoadBalancerPending One. Warning LoadBalancerPending Two.]" {
		t.Errorf("Events %v", got)
	}
}
