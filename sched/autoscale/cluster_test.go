package autoscale

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes/fake"
)

// node builds a Node from "CPUs memory" and optional words: ready, lost, cordoned, zone=a,
// taint=gpu.
func node(name, text string) *corev1.Node {
	n := &corev1.Node{ObjectMeta: metav1.ObjectMeta{
		Name: name, UID: types.UID(name), Labels: map[string]string{corev1.LabelHostname: name}, CreationTimestamp: metav1.NewTime(at(-24 * time.Hour)),
	}}
	n.Spec.ProviderID = "cloud://" + name
	state := corev1.ConditionFalse
	for i, word := range strings.Fields(text) {
		key, value, pair := strings.Cut(word, "=")
		switch {
		case i == 0:
			n.Status.Allocatable = corev1.ResourceList{corev1.ResourcePods: resource.MustParse("110"), corev1.ResourceCPU: resource.MustParse(word)}
		case i == 1:
			n.Status.Allocatable[corev1.ResourceMemory] = resource.MustParse(word)
		case word == "ready":
			state = corev1.ConditionTrue
		case word == "lost":
			state = corev1.ConditionUnknown
		case word == "cordoned":
			n.Spec.Unschedulable = true
		case key == "taint":
			n.Spec.Taints = append(n.Spec.Taints, corev1.Taint{Key: value, Effect: corev1.TaintEffectNoSchedule})
		case pair:
			n.Labels[key] = value
		default:
			panic(fmt.Sprintf("node %s: %q", name, word))
		}
	}
	n.Status.Capacity = n.Status.Allocatable
	n.Status.Conditions = []corev1.NodeCondition{{Type: corev1.NodeReady, Status: state}}
	return n
}

// at returns a time relative to the tests' fixed start time.
func at(after time.Duration) time.Time { return time.Unix(1_800_000_000, 0).Add(after) }

// pod builds a pending Pod, owned by a ReplicaSet, that requests "CPUs memory". It then applies
// changes.
func pod(name, text string, changes ...func(*corev1.Pod)) *corev1.Pod {
	cpu, memory, _ := strings.Cut(text, " ")
	p := &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{
			Namespace: "ns", Name: name, UID: types.UID(name), Labels: map[string]string{"app": "web"},
			OwnerReferences: []metav1.OwnerReference{{Kind: "ReplicaSet", Name: "web", Controller: new(true)}},
		},
		Spec: corev1.PodSpec{Containers: []corev1.Container{{Resources: corev1.ResourceRequirements{Requests: corev1.ResourceList{
			corev1.ResourceCPU: resource.MustParse(cpu), corev1.ResourceMemory: resource.MustParse(memory),
		}}}}},
		Status: corev1.PodStatus{Phase: corev1.PodPending, Conditions: []corev1.PodCondition{
			{Type: corev1.PodScheduled, Status: corev1.ConditionFalse, Reason: corev1.PodReasonUnschedulable},
		}},
	}
	for _, change := range changes {
		change(p)
	}
	return p
}

// pods returns count pods that differ only in their names.
func pods(count int, text string, changes ...func(*corev1.Pod)) []*corev1.Pod {
	var out []*corev1.Pod
	for i := range count {
		out = append(out, pod(fmt.Sprintf("p%d", i), text, changes...))
	}
	return out
}

// on places a pod on a node.
func on(node string) func(*corev1.Pod) {
	return func(p *corev1.Pod) {
		p.Spec.NodeName, p.Status = node, corev1.PodStatus{Phase: corev1.PodRunning}
	}
}

func selects(key, value string) func(*corev1.Pod) {
	return func(p *corev1.Pod) { p.Spec.NodeSelector = map[string]string{key: value} }
}

func tolerates(key string) func(*corev1.Pod) {
	return func(p *corev1.Pod) {
		p.Spec.Tolerations = []corev1.Toleration{{Key: key, Operator: corev1.TolerationOpExists}}
	}
}

var ofWeb = &metav1.LabelSelector{MatchLabels: map[string]string{"app": "web"}}

// apart adds anti-affinity: pods of the app must be in different domains of topology.
func apart(topology string) func(*corev1.Pod) {
	return func(p *corev1.Pod) {
		p.Spec.Affinity = &corev1.Affinity{PodAntiAffinity: &corev1.PodAntiAffinity{
			RequiredDuringSchedulingIgnoredDuringExecution: []corev1.PodAffinityTerm{{TopologyKey: topology, LabelSelector: ofWeb}},
		}}
	}
}

// spread spreads the pods of the app over the domains of topology, with a maximum skew of one.
func spread(topology string) func(*corev1.Pod) {
	return func(p *corev1.Pod) {
		p.Spec.TopologySpreadConstraints = []corev1.TopologySpreadConstraint{
			{MaxSkew: 1, TopologyKey: topology, WhenUnsatisfiable: corev1.DoNotSchedule, LabelSelector: ofWeb},
		}
	}
}

// group returns a node group with one machine per node. New machines match template.
func group(id string, least, most int, template *corev1.Node, nodes ...string) Group {
	g := Group{ID: id, Min: least, Max: most, Target: len(nodes), Nodes: map[string]bool{}, Template: template, Options: DefaultOptions()}
	for _, name := range nodes {
		g.Nodes[name] = true
		g.Instances = append(g.Instances, Instance{ID: "cloud://" + name})
	}
	return g
}

// newSimulator returns a Simulator for a cluster that contains objects, such as volumes.
func newSimulator(t testing.TB, objects ...runtime.Object) *Simulator {
	t.Helper()
	client := fake.NewClientset(objects...)
	factory := informers.NewSharedInformerFactory(client, 0)
	ctx, cancel := context.WithCancel(t.Context())
	s, err := NewSimulator(ctx, client, factory)
	if err != nil {
		t.Fatal(err)
	}
	factory.Start(ctx.Done())
	t.Cleanup(func() { cancel(); factory.Shutdown() })
	for kind, synced := range factory.WaitForCacheSync(ctx.Done()) {
		if !synced {
			t.Fatal(kind)
		}
	}
	return s
}
