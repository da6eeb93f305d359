package sched

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	policyv1 "k8s.io/api/policy/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes/fake"
	clienttesting "k8s.io/client-go/testing"
	"k8s.io/client-go/tools/record"

	"github.com/mootkube/moot/sched/autoscale"
	"github.com/mootkube/moot/sched/autoscale/externalgrpc"
)

const minutes = 60.0 // in seconds, for at

// farm is a cluster whose machines are a cloud's. All of its nodes have 2 CPUs.
type farm struct {
	t       *testing.T
	cloud   *cloud
	client  *fake.Clientset
	events  *record.FakeRecorder
	members []NodeHealth
	scaler  *scaler // of the leader
}

// newFarm has the given nodes, each with its machine. The first leads.
func newFarm(t *testing.T, nodes ...string) *farm {
	t.Helper()
	f := &farm{t: t, cloud: newCloud(t, nodes...), client: fake.NewClientset(), events: record.NewFakeRecorder(1000)}
	// The API server deletes pods that are evicted.
	f.client.PrependReactor("create", "pods/eviction", func(a clienttesting.Action) (bool, runtime.Object, error) {
		e := a.(clienttesting.CreateAction).GetObject().(*policyv1.Eviction)
		return true, nil, f.client.Tracker().Delete(corev1.SchemeGroupVersion.WithResource("pods"), e.Namespace, e.Name)
	})
	for _, name := range nodes {
		f.join(name)
	}
	f.elect(nodes[0])
	return f
}

func (f *farm) join(name string) {
	f.t.Helper()
	n := &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: name, UID: types.UID(name), Labels: map[string]string{corev1.LabelHostname: name}}}
	n.CreationTimestamp, n.Spec.ProviderID = metav1.NewTime(at(-86400)), "cloud://"+name
	n.Status.Allocatable = corev1.ResourceList{corev1.ResourceCPU: resource.MustParse("2"), corev1.ResourceMemory: resource.MustParse("4Gi"), corev1.ResourcePods: resource.MustParse("110")}
	n.Status.Conditions = []corev1.NodeCondition{{Type: corev1.NodeReady, Status: corev1.ConditionTrue}}
	f.add(n)
	f.members = append(f.members, NodeHealth{Name: name, State: NodeAlive})
}

func (f *farm) add(o runtime.Object) {
	f.t.Helper()
	if err := f.client.Tracker().Add(o); err != nil {
		f.t.Fatal(err)
	}
}

// member is what the membership says of a node.
func (f *farm) member(name string) *NodeHealth {
	return &f.members[slices.IndexFunc(f.members, func(m NodeHealth) bool { return m.Name == name })]
}

// run adds a pod of a ReplicaSet that wants that many CPUs. Without a node it waits for one.
func (f *farm) run(name, cpu, node string, changes ...func(*corev1.Pod)) {
	f.t.Helper()
	p := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: "ns", Name: name, UID: types.UID(name), OwnerReferences: []metav1.OwnerReference{{Kind: "ReplicaSet", Name: "web", Controller: new(true)}}}}
	p.Spec.NodeName = node
	p.Spec.Containers = []corev1.Container{{Name: "web", Resources: corev1.ResourceRequirements{Requests: corev1.ResourceList{corev1.ResourceCPU: resource.MustParse(cpu)}}}}
	if node == "" {
		p.Status.Conditions = []corev1.PodCondition{{Type: corev1.PodScheduled, Status: corev1.ConditionFalse, Reason: corev1.PodReasonUnschedulable}}
	}
	for _, change := range changes {
		change(p)
	}
	f.add(p)
}

func (f *farm) delete(kind, namespace, name string) {
	f.t.Helper()
	if err := f.client.Tracker().Delete(corev1.SchemeGroupVersion.WithResource(kind), namespace, name); err != nil {
		f.t.Fatal(err)
	}
}

// elect makes a node the leader: a new scaler that knows nothing yet.
func (f *farm) elect(node string) {
	f.t.Helper()
	ctx, cancel := context.WithCancel(f.t.Context())
	cfg := &Config{Node: node, Log: slog.New(slog.DiscardHandler), Nodes: func() []NodeHealth { return f.members }, Remove: f.remove}
	f.scaler = newScaler(cfg, f.client, f.events, &corev1.Secret{ObjectMeta: metav1.ObjectMeta{Namespace: metav1.NamespaceSystem, Name: ProviderSecret}})
	provider, err := autoscale.NewProvider(autoscale.Settings{Address: f.cloud.address})
	if err != nil {
		f.t.Fatal(err)
	}
	read := informers.NewSharedInformerFactory(f.client, 0)
	f.t.Cleanup(func() {
		cancel()
		read.Shutdown()
		if err := provider.Close(); err != nil {
			f.t.Error(err)
		}
	})
	f.scaler.provider, f.scaler.read = provider, read
	if err := f.scaler.watch(ctx); err != nil {
		f.t.Fatal(err)
	}
}

// remove removes a member from the member list.
func (f *farm) remove(_ context.Context, name string) error {
	if f.member(name).State == NodeAlive {
		return errors.New("it answers")
	}
	f.member(name).State = NodeLeft
	return f.client.Tracker().Delete(corev1.SchemeGroupVersion.WithResource("nodes"), "", name)
}

// reconcile waits until the leader has seen all changes, runs one pass at the given time, and
// returns the status.
func (f *farm) reconcile(seconds float64) Scaling {
	f.t.Helper()
	eventually(f.t, "the informers are up to date", func() bool {
		return reflect.DeepEqual(stored[*corev1.Node](f, "nodes"), byName(listOf[*corev1.Node](f.scaler.read.Core().V1().Nodes().Informer()))) &&
			reflect.DeepEqual(stored[*corev1.Pod](f, "pods"), byName(listOf[*corev1.Pod](f.scaler.read.Core().V1().Pods().Informer())))
	})
	f.scaler.reconcile(f.t.Context(), at(seconds))
	return f.status()
}

func (f *farm) status() Scaling {
	f.t.Helper()
	m, err := f.client.CoreV1().ConfigMaps(metav1.NamespaceSystem).Get(f.t.Context(), ScalingConfigMap, metav1.GetOptions{})
	if err != nil {
		f.t.Fatal(err)
	}
	s, err := ReadScaling(m)
	if err != nil {
		f.t.Fatal(err)
	}
	return *s
}

func byName[T metav1.Object](list []T) map[string]T {
	out := map[string]T{}
	for _, o := range list {
		out[o.GetName()] = o
	}
	return out
}

// stored are the objects of a kind that the API has.
func stored[T metav1.Object](f *farm, kind string) map[string]T {
	f.t.Helper()
	version := corev1.SchemeGroupVersion
	list, err := f.client.Tracker().List(version.WithResource(kind), version.WithKind(map[string]string{"nodes": "Node", "pods": "Pod"}[kind]), "")
	if err != nil {
		f.t.Fatal(err)
	}
	var out []T
	switch l := list.(type) {
	case *corev1.NodeList:
		for i := range l.Items {
			out = append(out, any(&l.Items[i]).(T))
		}
	case *corev1.PodList:
		for i := range l.Items {
			out = append(out, any(&l.Items[i]).(T))
		}
	}
	return byName(out)
}

// eventually waits for a condition.
func eventually(t *testing.T, what string, holds func() bool) {
	t.Helper()
	tick, end := time.NewTicker(time.Millisecond), time.After(10*time.Second)
	defer tick.Stop()
	for !holds() {
		select {
		case <-tick.C:
		case <-end:
			t.Fatalf("not within 10 s: %s", what)
		}
	}
}

// recorded returns and clears the Events, each with its reason and text.
func (f *farm) recorded() string {
	var out []string
	for len(f.events.Events) > 0 {
		_, text, _ := strings.Cut(<-f.events.Events, " ") // the type
		out = append(out, text)
	}
	return strings.Join(out, "\n")
}

func (f *farm) want(what, got, want string) {
	f.t.Helper()
	if got != want {
		f.t.Errorf("%s: %q, want %q", what, got, want)
	}
}

// tainted lists the nodes that are being removed.
func (f *farm) tainted() string {
	var out []string
	for name, n := range stored[*corev1.Node](f, "nodes") {
		if autoscale.Removing(n) {
			out = append(out, name)
		}
	}
	slices.Sort(out)
	return strings.Join(out, " ")
}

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
	f.want("calls before the second order had its time", f.cloud.called(), "")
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

	f.member("n2").State = NodeDead
	s := f.reconcile(15 * minutes)
	f.want("calls while a member is missing", f.cloud.called(), "")
	f.want("note", s.Groups[0].Note, "machine cloud://n3 matches no node. It is kept while members or their Nodes are missing, because it may be one of them")

	f.member("n2").State = NodeAlive
	f.members = append(f.members, NodeHealth{Name: "n3", State: NodeAlive}) // somebody deleted its Node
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
	f.cloud.change(func() { f.cloud.off("n2"); f.cloud.target-- }) // it is the user's own
	f.reconcile(0)
	machine("i-3")
	f.reconcile(1 * minutes)
	f.reconcile(16 * minutes)
	f.want("calls", f.cloud.called(), "delete i-3")

	f.elect("n1") // this leader does not know which was there first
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

// A different leader does each step of a removal.
func TestRemoval(t *testing.T) {
	f := newFarm(t, "n1", "n2", "n3")
	f.run("a", "1", "n1")
	f.run("b", "1", "n2")
	f.run("c", "500m", "n3")
	s := f.reconcile(0)
	f.want("status", fmt.Sprint(s.Nodes), fmt.Sprint([]ScalingNode{{Name: "n3", Since: s.Nodes[0].Since, Until: s.Nodes[0].Since.Add(10 * time.Minute)}}))
	f.reconcile(10*minutes - 1)
	f.want("nodes that go", f.tainted(), "")
	f.reconcile(10 * minutes)
	f.want("nodes that go", f.tainted(), "n3")
	f.want("Events", f.recorded(), "ScaleDown The node has not been needed for 10m0s. Its pods move away, then its machine is deleted.")

	f.elect("n2")
	s = f.reconcile(10*minutes + 1)
	f.want("status", s.Nodes[0].Removing, "1 pods have to leave it")
	if _, err := f.client.CoreV1().Pods("ns").Get(t.Context(), "c", metav1.GetOptions{}); !apierrors.IsNotFound(err) {
		t.Errorf("the pod was not evicted: %v", err)
	}
	f.run("d", "500m", "n2") // in its place
	f.want("calls", f.cloud.called(), "")

	f.elect("n1")
	s = f.reconcile(10*minutes + 2)
	f.want("status", s.Nodes[0].Removing, "its machine is being deleted")
	f.want("calls", f.cloud.called(), "delete n3")

	f.elect("n2")
	s = f.reconcile(10*minutes + 3)
	f.want("status", s.Nodes[0].Removing, "its machine is deleted, waiting until it is off: it answers")
	f.cloud.change(func() { f.cloud.off("n3") })
	f.member("n3").State = NodeDead

	f.elect("n1")
	f.reconcile(10*minutes + 4)
	s = f.reconcile(10*minutes + 5)
	if _, err := f.client.CoreV1().Nodes().Get(t.Context(), "n3", metav1.GetOptions{}); !apierrors.IsNotFound(err) || len(s.Nodes) != 0 {
		t.Errorf("the member is still there: %v, %+v", err, s.Nodes)
	}
	f.want("calls and Events", f.cloud.called()+f.recorded(), "")
}

// A removal is cancelled if the node is needed again.
func TestRemovalIsCancelled(t *testing.T) {
	for _, tt := range []struct {
		name   string
		change func(*farm)
		want   string
	}{
		{"the node leads now", func(f *farm) { f.elect("n3") }, "it leads the cluster now"},
		{"the node is isolated", func(f *farm) { f.member("n3").State = NodeSuspect }, "its member does not answer"},
		{"a pod came that nothing would make again", func(f *farm) {
			f.run("alone", "100m", "n3", func(p *corev1.Pod) { p.OwnerReferences = nil })
		}, "pod ns/alone would be lost with it"},
		{"others need the room", func(f *farm) {
			f.run("c", "500m", "n3")
			f.run("d", "2", "n2")
			f.run("e", "2", "n1")
		}, "pod ns/c has no place on other nodes"},
		{"the group is at its minimum", func(f *farm) { f.cloud.change(func() { f.cloud.target = 1 }) }, "the group small has its minimum of 1 nodes"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			f := newFarm(t, "n1", "n2", "n3")
			f.run("b", "1", "n2")
			f.reconcile(0)
			f.reconcile(10 * minutes)
			f.want("nodes that go", f.tainted(), "n3")
			f.recorded()
			tt.change(f)
			s := f.reconcile(10*minutes + 1)
			f.want("nodes that go", f.tainted(), "")
			f.want("status", s.Nodes[0].Removing, "it stays: "+tt.want)
			f.want("Events", f.recorded(), "ScaleDownFailed The node stays: "+tt.want+".")
			f.want("calls", f.cloud.called(), "")
		})
	}
}

// A pod that does not go keeps its node.
func TestPodThatStays(t *testing.T) {
	f := newFarm(t, "n1", "n2", "n3")
	f.run("b", "1", "n2")
	f.run("c", "500m", "n3")
	f.client.PrependReactor("create", "pods/eviction", func(clienttesting.Action) (bool, runtime.Object, error) {
		return true, nil, apierrors.NewTooManyRequests("its budget allows none", 1)
	})
	f.reconcile(0)
	f.reconcile(10 * minutes)
	f.reconcile(10*minutes + 1)
	f.want("nodes that go", f.tainted(), "n3")
	f.reconcile(20*minutes + 2)
	f.want("nodes that go", f.tainted(), "")
	f.want("calls", f.cloud.called(), "")
}

// A deletion is requested once, and again only if the machine still exists much later.
func TestOneDeletion(t *testing.T) {
	f := newFarm(t, "n1", "n2", "n3")
	f.cloud.late = true
	f.run("b", "1", "n2")
	f.reconcile(0)
	for i := range 60 {
		f.reconcile(10*minutes + float64(i))
	}
	f.want("calls", f.cloud.called(), "delete n3")
	f.cloud.change(func() { f.cloud.target = 3 }) // it forgot
	f.reconcile(20 * minutes)
	f.want("calls", f.cloud.called(), "delete n3")
}

// The next machine may have the ID of one that was deleted.
func TestMachineThatComesBack(t *testing.T) {
	f := newFarm(t, "n1")
	fails := func() {
		f.cloud.target++
		f.cloud.set("n2", externalgrpc.InstanceStatus_instanceCreating, "no address is free")
	}
	f.cloud.change(fails)
	f.reconcile(0)
	f.cloud.change(func() { f.cloud.off("n2") })
	f.reconcile(10)
	f.cloud.change(fails)
	f.reconcile(20)
	f.want("calls", f.cloud.called(), "delete n2, delete n2")
}

func TestProviderFails(t *testing.T) {
	f := newFarm(t, "n1")
	f.reconcile(0)
	f.cloud.change(func() { f.cloud.down = "maintenance" })
	for i := range 3 {
		s := f.reconcile(10 + float64(i))
		f.want("error", s.Error, "refresh: maintenance")
		if len(s.Groups) != 1 {
			t.Errorf("the earlier status is gone: %+v", s)
		}
	}
	f.want("Events", f.recorded(), "ProviderFailed refresh: maintenance")
	f.elect("n1")
	f.cloud.change(func() { f.cloud.down = "" })
	f.want("error", f.reconcile(20).Error, "")
}

// The provider is the one in the Secret, also after it has changed.
func TestProviderSecret(t *testing.T) {
	c, client := newCloud(t, "n1"), fake.NewClientset()
	secret := &corev1.Secret{ObjectMeta: metav1.ObjectMeta{Namespace: metav1.NamespaceSystem, Name: ProviderSecret}, Data: map[string][]byte{"host": []byte(c.address)}}
	if err := client.Tracker().Add(secret); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	lead := term{cfg: &Config{Node: "n1", Log: slog.New(slog.DiscardHandler), Remove: func(context.Context, string) error { return nil }}}
	go func() { ended <- lead.runAutoscaler(ctx, client) }()
	defer func() {
		cancel()
		if err := <-ended; !errors.Is(err, context.Canceled) {
			t.Error(err)
		}
	}()
	status := func() string {
		m, err := client.CoreV1().ConfigMaps(metav1.NamespaceSystem).Get(t.Context(), ScalingConfigMap, metav1.GetOptions{})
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
	eventually(t, "the status is gone", func() bool { return status() == "" })
}
