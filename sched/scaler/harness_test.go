package scaler

import (
	"context"
	"errors"
	"log/slog"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	policyv1 "k8s.io/api/policy/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes/fake"
	clienttesting "k8s.io/client-go/testing"
	"k8s.io/client-go/tools/record"

	"github.com/mootkube/moot/sched/autoscale"
	"github.com/mootkube/moot/sched/kube"
	"github.com/mootkube/moot/sched/nodes"
)

const minutes = 60.0 // in seconds, for at

// farm is a cluster whose machines belong to a cloud. All of its nodes have 2 CPUs.
type farm struct {
	t       *testing.T
	cloud   *cloud
	client  *fake.Clientset
	events  *record.FakeRecorder
	members []nodes.Health
	scaler  *scaler // the leader's scaler
}

// newFarm returns a farm with the given nodes, each with a machine. The first node is the leader.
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
	f.members = append(f.members, nodes.Health{Name: name, State: nodes.Alive})
}

func (f *farm) add(o runtime.Object) {
	f.t.Helper()
	if err := f.client.Tracker().Add(o); err != nil {
		f.t.Fatal(err)
	}
}

// member returns a node's entry in the member list.
func (f *farm) member(name string) *nodes.Health {
	return &f.members[slices.IndexFunc(f.members, func(m nodes.Health) bool { return m.Name == name })]
}

// run adds a ReplicaSet pod that requests cpu. If node is empty, the pod is pending.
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

// elect makes a node the leader, with a new scaler that has no state.
func (f *farm) elect(node string) {
	f.t.Helper()
	ctx, cancel := context.WithCancel(f.t.Context())
	cfg := &Config{Node: node, Log: slog.New(slog.DiscardHandler), Nodes: func() []nodes.Health { return f.members }, Remove: f.remove}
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
	if f.member(name).State == nodes.Alive {
		return errors.New("it answers")
	}
	f.member(name).State = nodes.Left
	return f.client.Tracker().Delete(corev1.SchemeGroupVersion.WithResource("nodes"), "", name)
}

// reconcile waits until the leader has seen all changes, runs one pass at the given time, and
// returns the status.
func (f *farm) reconcile(seconds float64) Status {
	f.t.Helper()
	eventually(f.t, "the informers are up to date", func() bool {
		return reflect.DeepEqual(stored[*corev1.Node](f, "nodes"), byName(kube.List[*corev1.Node](f.scaler.read.Core().V1().Nodes().Informer()))) &&
			reflect.DeepEqual(stored[*corev1.Pod](f, "pods"), byName(kube.List[*corev1.Pod](f.scaler.read.Core().V1().Pods().Informer())))
	})
	f.scaler.reconcile(f.t.Context(), at(seconds))
	return f.status()
}

func (f *farm) status() Status {
	f.t.Helper()
	m, err := f.client.CoreV1().ConfigMaps(metav1.NamespaceSystem).Get(f.t.Context(), StatusConfigMap, metav1.GetOptions{})
	if err != nil {
		f.t.Fatal(err)
	}
	s, err := ReadStatus(m)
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

// stored returns the API server's objects of a kind.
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

// at returns a time relative to the tests' fixed start time.
func at(seconds float64) time.Time {
	return time.Unix(1_800_000_000, 0).Add(time.Duration(seconds * float64(time.Second)))
}
