package scaler

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes/fake"
	"k8s.io/client-go/tools/record"

	"github.com/mootkube/moot/sched/autoscale/externalgrpc"
	"github.com/mootkube/moot/sched/nodes"
)

func TestMachinesForPods(t *testing.T) {
	f := newFarm(t, "n1")
	f.run("a", "2", "n1")
	f.run("b", "2", "")
	f.run("c", "2", "")
	f.run("huge", "3", "")
	f.reconcile(0)
	f.want("calls", f.cloud.called(), "order 2")
	f.want("Events", f.recorded(), strings.Repeat("\nTriggeredScaleUp 2 more in the group small of machines: no node has room for the pod", 2)[1:])
	s := f.reconcile(10)
	f.want("calls", f.cloud.called(), "")
	f.want("Events", f.recorded(), "NotTriggerScaleUp No new machine would help. small: Insufficient cpu")
	f.want("status", fmt.Sprintf("%+v, %d", s.Groups, s.Waiting), "[{Name:small Min:1 Max:5 Nodes:1 Coming:2 Closed: Until:0001-01-01 00:00:00 +0000 UTC Note:}], 1")
	f.cloud.change(func() {
		f.cloud.set("n2", externalgrpc.InstanceStatus_instanceRunning, "")
		f.cloud.set("n3", externalgrpc.InstanceStatus_instanceCreating, "")
	})
	f.join("n2")
	s = f.reconcile(20)
	f.want("calls and Events", f.cloud.called()+f.recorded(), "")
	if g := s.Groups[0]; g.Nodes != 2 || g.Coming != 1 {
		t.Errorf("%+v", g)
	}
}

// A failing group is retried with a doubling backoff, which resets after a while without failures.
func TestFailedOrders(t *testing.T) {
	f := newFarm(t, "n1")
	f.cloud.refusal = "sold out"
	f.run("a", "2", "n1")
	f.run("b", "2", "")
	now := 0.0
	for _, pause := range []float64{1, 2, 4, 8, 16, 30, 30} {
		f.reconcile(now)
		f.want("calls", f.cloud.called(), "order 1")
		f.want("Events", f.recorded(), fmt.Sprintf("ScaleUpFailed Group small gets no machines for %s: order machines: sold out", time.Duration(pause*minutes)*time.Second))
		s := f.reconcile(now + pause*minutes - 1)
		f.want("calls", f.cloud.called(), "")
		if g := s.Groups[0]; g.Closed != "order machines: sold out" || !g.Until.Equal(at(now+pause*minutes)) {
			t.Errorf("%+v", g)
		}
		f.recorded()
		now += pause * minutes
	}
	f.delete("pods", "ns", "b")
	if g := f.reconcile(now).Groups[0]; g.Closed != "" || !g.Until.IsZero() {
		t.Errorf("%+v", g)
	}
	f.run("c", "2", "")
	now += 31 * minutes
	f.reconcile(now)
	f.want("Events", f.recorded(), "ScaleUpFailed Group small gets no machines for 1m0s: order machines: sold out")
}

// A machine that joins shows that the group works.
func TestFailedOrderAfterOneThatWorked(t *testing.T) {
	f := newFarm(t, "n1")
	f.run("a", "2", "n1")
	f.run("b", "2", "")
	f.cloud.refusal = "sold out"
	f.reconcile(0)
	f.reconcile(1 * minutes)
	f.cloud.change(func() {
		f.cloud.target++
		f.cloud.set("n2", externalgrpc.InstanceStatus_instanceRunning, "")
	})
	f.join("n2")
	f.run("c", "2", "n2")
	f.recorded()
	f.reconcile(3 * minutes)
	f.want("Events", f.recorded(), "ScaleUpFailed Group small gets no machines for 1m0s: order machines: sold out")
}

func TestOrderThatBringsNoMachine(t *testing.T) {
	f := newFarm(t, "n1")
	f.run("a", "2", "n1")
	f.run("b", "2", "")
	f.reconcile(0)
	f.reconcile(10) // the order is seen
	f.run("c", "2", "")
	f.reconcile(10 * minutes)
	f.reconcile(10*minutes + 10)
	f.want("calls", f.cloud.called(), "order 1, order 1")
	f.cloud.change(func() { f.cloud.set("n2", externalgrpc.InstanceStatus_instanceRunning, "") })
	f.join("n2")
	f.reconcile(25 * minutes)
	f.want("calls before the second order times out", f.cloud.called(), "")
	s := f.reconcile(25*minutes + 10)
	f.want("calls", f.cloud.called(), "cancel 1")
	f.want("why", s.Groups[0].Closed, "1 machines did not start within 15m0s")
}

// Orders are never cancelled for existing nodes, even if the provider lists no machines.
func TestProviderThatListsNoMachines(t *testing.T) {
	f := newFarm(t, "n1", "n2")
	f.cloud.provision = time.Minute
	f.reconcile(0)
	f.cloud.change(func() { f.cloud.machines = []*externalgrpc.Instance{{Id: "cloud://n1"}, {Id: "cloud://n2"}} })
	for i := range 5 {
		f.reconcile(float64(i) * minutes)
	}
	f.want("calls", f.cloud.called(), "")
}

func TestMachineThatNeverJoins(t *testing.T) {
	f := newFarm(t, "n1", "n2")
	f.cloud.target = 3
	f.cloud.set("n3", externalgrpc.InstanceStatus_instanceRunning, "")
	f.reconcile(0)
	f.reconcile(15*minutes - 1)
	f.want("calls", f.cloud.called(), "")

	f.member("n2").State = nodes.Dead
	s := f.reconcile(15 * minutes)
	f.want("calls while a member is missing", f.cloud.called(), "")
	f.want("note", s.Groups[0].Note, "machine cloud://n3 matches no node. It is kept while members or their Nodes are missing, because it may be one of them")

	f.member("n2").State = nodes.Alive
	f.members = append(f.members, nodes.Health{Name: "n3", State: nodes.Alive}) // its Node object was deleted
	f.reconcile(15*minutes + 10)
	f.want("calls while a member has no Node", f.cloud.called(), "")

	f.members = f.members[:2]
	f.cloud.late = true
	for i := range 10 {
		s = f.reconcile(15*minutes + 20 + float64(i))
	}
	f.want("calls", f.cloud.called(), "delete n3")
	f.want("why", s.Groups[0].Closed, "machine cloud://n3: it did not join within 15m0s")
	if s.Groups[0].Coming != 0 {
		t.Errorf("%+v", s.Groups[0])
	}
}

// A Node without a provider ID may be any machine that appeared before it.
func TestNodeWithoutProviderID(t *testing.T) {
	f := newFarm(t, "n1", "n2")
	machine := func(name string) {
		f.cloud.change(func() {
			f.cloud.target++
			f.cloud.set(name, externalgrpc.InstanceStatus_instanceRunning, "")
		})
	}
	f.cloud.change(func() { f.cloud.off("n2"); f.cloud.target-- }) // n2 is not managed by the provider
	f.reconcile(0)
	machine("i-3")
	f.reconcile(1 * minutes)
	f.reconcile(16 * minutes)
	f.want("calls", f.cloud.called(), "delete i-3")

	f.elect("n1") // the new leader does not know which appeared first
	machine("i-4")
	f.reconcile(20 * minutes)
	s := f.reconcile(35 * minutes)
	f.want("calls", f.cloud.called(), "")
	f.want("note", s.Groups[0].Note, "machine cloud://i-4 matches no node. It is kept because it may be node n2, which has no provider ID: start that node with --kubelet-arg=provider-id=ID")
}

func TestMachineThatFails(t *testing.T) {
	f := newFarm(t, "n1")
	f.cloud.target = 2
	f.cloud.set("n2", externalgrpc.InstanceStatus_instanceCreating, "no address is free")
	f.run("a", "2", "n1")
	f.run("b", "2", "")
	s := f.reconcile(0)
	f.want("calls", f.cloud.called(), "delete n2")
	f.want("why", s.Groups[0].Closed, "machine cloud://n2: failed: no address is free")
	f.cloud.change(func() { f.cloud.off("n2") })
	f.reconcile(1 * minutes)
	f.want("calls", f.cloud.called(), "order 1")
}

func TestProviderFails(t *testing.T) {
	f := newFarm(t, "n1")
	f.reconcile(0)
	f.cloud.change(func() { f.cloud.down = "maintenance" })
	for i := range 3 {
		s := f.reconcile(10 + float64(i))
		f.want("error", s.Error, "refresh: maintenance")
		if len(s.Groups) != 1 {
			t.Errorf("the earlier status was lost: %+v", s)
		}
	}
	f.want("Events", f.recorded(), "ProviderFailed refresh: maintenance")
	f.elect("n1")
	f.cloud.change(func() { f.cloud.down = "" })
	f.want("error", f.reconcile(20).Error, "")
}

// The scaler uses the provider in the Secret, even after the Secret changes.
func TestProviderSecret(t *testing.T) {
	c, client := newCloud(t, "n1"), fake.NewClientset()
	secret := &corev1.Secret{ObjectMeta: metav1.ObjectMeta{Namespace: metav1.NamespaceSystem, Name: ProviderSecret}, Data: map[string][]byte{"host": []byte(c.address)}}
	if err := client.Tracker().Add(secret); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	cfg := &Config{Node: "n1", Log: slog.New(slog.DiscardHandler), Remove: func(context.Context, string) error { return nil }}
	go func() { ended <- Run(ctx, cfg, client, &record.FakeRecorder{}) }()
	defer func() {
		cancel()
		if err := <-ended; !errors.Is(err, context.Canceled) {
			t.Error(err)
		}
	}()
	status := func() string {
		m, err := client.CoreV1().ConfigMaps(metav1.NamespaceSystem).Get(t.Context(), StatusConfigMap, metav1.GetOptions{})
		if err != nil {
			return ""
		}
		return m.Data["status"]
	}
	eventually(t, "the error is shown", func() bool {
		return strings.Contains(status(), "read Secret kube-system/node-autoscaler: key address is missing or empty; keys that are there: host")
	})
	secret = secret.DeepCopy()
	secret.Data = map[string][]byte{"address": []byte(c.address)}
	if _, err := client.CoreV1().Secrets(secret.Namespace).Update(t.Context(), secret, metav1.UpdateOptions{}); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the groups are shown", func() bool { return strings.Contains(status(), `"small"`) && !strings.Contains(status(), "error") })
	if err := client.CoreV1().Secrets(secret.Namespace).Delete(t.Context(), secret.Name, metav1.DeleteOptions{}); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the status is cleared", func() bool { return status() == "" })
}
