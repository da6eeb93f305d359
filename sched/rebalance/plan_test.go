package rebalance

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes/fake"

	"github.com/mootkube/moot/sched/autoscale"
	"github.com/mootkube/moot/sched/partition"
)

var ofWeb = &metav1.LabelSelector{MatchLabels: map[string]string{"app": "web"}}

// newCluster returns three steady nodes and the ReplicaSet web. Each word of pods is a ready pod:
// "n1" runs on n1, and "n1<n2" also replaced a pod on n2.
func newCluster(pods string) *Cluster {
	c := &Cluster{Members: Members{}}
	for _, name := range []string{"n1", "n2", "n3"} {
		c.Members[name] = true
		c.Nodes = append(c.Nodes, &corev1.Node{
			ObjectMeta: metav1.ObjectMeta{Name: name, Labels: map[string]string{corev1.LabelHostname: name}},
			Status:     corev1.NodeStatus{Allocatable: corev1.ResourceList{corev1.ResourcePods: resource.MustParse("110"), corev1.ResourceCPU: resource.MustParse("4")}},
		})
	}
	c.deploy("web", "web", pods)
	return c
}

func (c *Cluster) deploy(deployment, name, pods string) {
	replicas := int32(0)
	for word := range strings.FieldsSeq(pods) {
		node, origin, _ := strings.Cut(word, "<")
		c.Pods = append(c.Pods, newPod(name, fmt.Sprint(name, "-", replicas), node, origin))
		replicas++
	}
	c.ReplicaSets = append(c.ReplicaSets, &appsv1.ReplicaSet{
		ObjectMeta: metav1.ObjectMeta{Namespace: "ns", Name: name, UID: types.UID(name), OwnerReferences: ownedBy("Deployment", "d-"+deployment)},
		Spec:       appsv1.ReplicaSetSpec{Replicas: &replicas, Selector: &metav1.LabelSelector{MatchLabels: map[string]string{"app": name}}},
		Status:     appsv1.ReplicaSetStatus{AvailableReplicas: replicas},
	})
}

func ownedBy(kind, name string) []metav1.OwnerReference {
	return []metav1.OwnerReference{{APIVersion: "apps/v1", Kind: kind, Name: name, UID: types.UID(name), Controller: new(true)}}
}

func newPod(set, name, node, origin string) *corev1.Pod {
	pod := &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{
			Namespace: "ns", Name: name, UID: types.UID(name), OwnerReferences: ownedBy("ReplicaSet", set),
			Labels: map[string]string{"app": set}, Annotations: map[string]string{},
		},
		Spec: corev1.PodSpec{NodeName: node, SchedulerName: corev1.DefaultSchedulerName, Containers: []corev1.Container{{
			Resources: corev1.ResourceRequirements{Requests: corev1.ResourceList{corev1.ResourceCPU: resource.MustParse("100m")}},
		}}},
		Status: corev1.PodStatus{Phase: corev1.PodRunning, Conditions: []corev1.PodCondition{{Type: corev1.PodReady, Status: corev1.ConditionTrue}}},
	}
	if origin != "" {
		pod.Annotations[partition.MovedFrom] = origin
	}
	return pod
}

// planner returns a function that plans with the scheduler's real plugins.
func planner(t *testing.T, c *Cluster) func() Step {
	t.Helper()
	client := fake.NewClientset()
	read := informers.NewSharedInformerFactory(client, 0)
	scheduler, err := autoscale.NewSimulator(t.Context(), client, read)
	if err != nil {
		t.Fatal(err)
	}
	for _, set := range c.ReplicaSets { // the default spreading reads their selectors
		if err := read.Apps().V1().ReplicaSets().Informer().GetStore().Add(set); err != nil {
			t.Fatal(err)
		}
	}
	return func() Step {
		step, err := Plan(t.Context(), scheduler, c)
		if err != nil {
			t.Fatal(err)
		}
		return step
	}
}

// replace puts a ready successor on a node, in place of the pod of a move.
func (c *Cluster) replace(move *Move, node string) {
	successor := move.Pod.DeepCopy()
	successor.UID += "+"
	successor.Spec.NodeName = node
	delete(successor.Annotations, partition.MovedFrom)
	c.Pods[slices.Index(c.Pods, move.Pod)], c.Last = successor, move
}

func each(change func(*corev1.Pod)) func(*Cluster) {
	return func(c *Cluster) {
		for _, pod := range c.Pods {
			change(pod)
		}
	}
}

func annotated(key, value string) func(*Cluster) {
	return each(func(p *corev1.Pod) { p.Annotations[key] = value })
}

func spread(when corev1.UnsatisfiableConstraintAction, skew int32) func(*Cluster) {
	return each(func(p *corev1.Pod) {
		p.Spec.TopologySpreadConstraints = []corev1.TopologySpreadConstraint{{MaxSkew: skew, TopologyKey: corev1.LabelHostname, WhenUnsatisfiable: when, LabelSelector: ofWeb}}
	})
}

func nearWeb() []corev1.WeightedPodAffinityTerm {
	return []corev1.WeightedPodAffinityTerm{{Weight: 100, PodAffinityTerm: corev1.PodAffinityTerm{TopologyKey: corev1.LabelHostname, LabelSelector: ofWeb}}}
}

const piled = "n1 n1 n1<n2 n1<n2 n1<n3 n1<n3"

// Each case follows the plan to its end. The result has the number of web's pods on each node, and
// the last step.
func TestPlan(t *testing.T) {
	const unmoved, waiting = "6 0 0, 4 stay", "6 0 0, later"
	tests := map[string]struct {
		pods   string
		change func(*Cluster)
		want   string
	}{
		"default spreading":    {piled, nil, "2 2 2"},
		"preferred spreading":  {piled, spread(corev1.ScheduleAnyway, 1), "2 2 2"},
		"required spreading":   {piled, spread(corev1.DoNotSchedule, 1), "2 2 2"},
		"within required skew": {piled, spread(corev1.DoNotSchedule, 6), unmoved},
		"anti-affinity": {piled, func(c *Cluster) {
			spread(corev1.DoNotSchedule, 6)(c)
			each(func(p *corev1.Pod) {
				p.Spec.Affinity = &corev1.Affinity{PodAntiAffinity: &corev1.PodAntiAffinity{PreferredDuringSchedulingIgnoredDuringExecution: nearWeb()}}
			})(c)
		}, "2 2 2"},
		"affinity": {piled, each(func(p *corev1.Pod) {
			p.Spec.Affinity = &corev1.Affinity{PodAffinity: &corev1.PodAffinity{PreferredDuringSchedulingIgnoredDuringExecution: nearWeb()}}
		}), unmoved},
		"no substitutes":  {"n1 n1 n1", nil, "3 0 0"},
		"one of two":      {"n1 n1<n2", nil, "1 1 0"},
		"already spread":  {"n1 n2<n3", nil, "1 1 0, 1 stay"},
		"only less load":  {"n1 n2<n3", func(c *Cluster) { c.deploy("other", "other", strings.Repeat("n2 ", 30)) }, "1 1 0, 1 stay"},
		"the fullest one": {"n1 n1<n3 n2 n2 n2<n3", nil, "2 2 1, 1 stay"},

		"n3 is still away": {piled, func(c *Cluster) { c.Members["n3"], c.Nodes[2].Spec.Unschedulable = false, true }, "3 3 0"},
		"n3 has just come": {piled, func(c *Cluster) { c.Members["n3"] = false }, waiting},
		"both are away": {piled, func(c *Cluster) {
			c.Members["n2"], c.Members["n3"], c.Nodes[1].Spec.Unschedulable, c.Nodes[2].Spec.Unschedulable = false, false, true, true
		}, "6 0 0"},
		"another node is back": {"n1 n1<n3", func(c *Cluster) { c.Members["n3"], c.Nodes[2].Spec.Unschedulable = false, true }, "1 1 0"},
		"machine replaced":     {"n1 n1<old n2 n2<old", nil, "1 2 1"},
		"n1 is not steady":     {piled, func(c *Cluster) { c.Members["n1"] = false }, waiting},
		"n1 is tainted": {piled, func(c *Cluster) {
			c.Nodes[0].Spec.Taints = []corev1.Taint{{Key: "example.org/busy", Effect: corev1.TaintEffectNoSchedule}}
		}, unmoved},
		"no room elsewhere": {piled, func(c *Cluster) { c.deploy("other", "other", strings.Repeat("n2 n3 ", 40)) }, unmoved},
		"node selector":     {piled, each(func(p *corev1.Pod) { p.Spec.NodeSelector = map[string]string{corev1.LabelHostname: "n1"} }), unmoved},

		"only replica": {"n1<n2", each(func(p *corev1.Pod) {
			onN2 := corev1.NodeSelectorRequirement{Key: corev1.LabelHostname, Operator: corev1.NodeSelectorOpIn, Values: []string{"n2"}}
			p.Spec.Affinity = &corev1.Affinity{NodeAffinity: &corev1.NodeAffinity{PreferredDuringSchedulingIgnoredDuringExecution: []corev1.PreferredSchedulingTerm{
				{Weight: 100, Preference: corev1.NodeSelectorTerm{MatchExpressions: []corev1.NodeSelectorRequirement{onN2}}},
			}}}
		}), "1 0 0, 1 stay"},
		"opts out":          {piled, annotated(Annotation, "false"), unmoved},
		"misspelt opt-out":  {piled, annotated(Annotation, "no"), unmoved},
		"opts in":           {piled, annotated(Annotation, "true"), "2 2 2"},
		"not safe to evict": {piled, annotated(autoscale.AnnotationMovable, "false"), unmoved},
		"runs once":         {piled, annotated(partition.Inherited, string(partition.Once)), unmoved},
		"other scheduler":   {piled, each(func(p *corev1.Pod) { p.Spec.SchedulerName = "other" }), unmoved},
		"device":            {piled, each(func(p *corev1.Pod) { p.Spec.ResourceClaims = []corev1.PodResourceClaim{{Name: "gpu"}} }), unmoved},
		"host path": {piled, each(func(p *corev1.Pod) {
			p.Spec.Volumes = []corev1.Volume{{VolumeSource: corev1.VolumeSource{HostPath: &corev1.HostPathVolumeSource{}}}}
		}), unmoved},

		"a pod is not ready":      {piled, func(c *Cluster) { c.Pods[0].Status.Conditions = nil }, waiting},
		"a pod is not available":  {piled, func(c *Cluster) { c.ReplicaSets[0].Status.AvailableReplicas-- }, waiting},
		"a pod is terminating":    {piled, func(c *Cluster) { c.Pods[0].DeletionTimestamp = &metav1.Time{} }, waiting},
		"a pod is missing":        {piled, func(c *Cluster) { c.Pods = c.Pods[1:] }, "5 0 0, later"},
		"a pod has an original":   {piled, func(c *Cluster) { c.Pods[0].Annotations[partition.SubstituteFor] = "n4" }, waiting},
		"rollout":                 {piled, func(c *Cluster) { c.deploy("web", "new", "n2") }, waiting},
		"after a rollout":         {piled, func(c *Cluster) { c.deploy("web", "old", "") }, "2 2 2"},
		"the eviction is refused": {piled, func(c *Cluster) { c.Refused = map[types.UID]bool{"web": true} }, waiting},
		"deleted on a lost node": {piled, func(c *Cluster) {
			c.Pods = append(c.Pods, newPod("web", "original", "n4", ""))
			c.Members["n4"], c.Pods[6].DeletionTimestamp = false, &metav1.Time{}
		}, "2 2 2"},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			c := newCluster(test.pods)
			if test.change != nil {
				test.change(c)
			}
			plan := planner(t, c)
			step := plan()
			for ; step.Move != nil; step = plan() {
				c.replace(step.Move, step.Move.To[0])
			}
			web := workload{pods: slices.DeleteFunc(c.Pods, func(p *corev1.Pod) bool { return p.Labels["app"] != "web" })}
			got := fmt.Sprint(web.countOn("n1"), web.countOn("n2"), web.countOn("n3"))
			if len(step.Stay) > 0 {
				got += fmt.Sprintf(", %d stay", len(step.Stay))
			}
			if step.Later {
				got += ", later"
			}
			if got != test.want || step.Busy {
				t.Errorf("got %q (busy: %t), want %q", got, step.Busy, test.want)
			}
		})
	}
}

func TestLocalClaimStays(t *testing.T) {
	pod := newPod("web", "web-0", "n1", "n2")
	pod.Spec.Volumes = []corev1.Volume{{VolumeSource: corev1.VolumeSource{PersistentVolumeClaim: &corev1.PersistentVolumeClaimVolumeSource{ClaimName: "data"}}}}
	for name, test := range map[string]struct {
		claim  string
		source corev1.PersistentVolumeSource
		want   bool
	}{
		"local":         {"data", corev1.PersistentVolumeSource{Local: &corev1.LocalVolumeSource{}}, false},
		"host path":     {"data", corev1.PersistentVolumeSource{HostPath: &corev1.HostPathVolumeSource{}}, false},
		"NFS":           {"data", corev1.PersistentVolumeSource{NFS: &corev1.NFSVolumeSource{}}, true},
		"another claim": {"other", corev1.PersistentVolumeSource{Local: &corev1.LocalVolumeSource{}}, true},
	} {
		c := Cluster{Volumes: []*corev1.PersistentVolume{{Spec: corev1.PersistentVolumeSpec{
			ClaimRef: &corev1.ObjectReference{Namespace: "ns", Name: test.claim}, PersistentVolumeSource: test.source,
		}}}}
		if got := c.movable(pod); got != test.want {
			t.Errorf("%s: movable is %t, want %t", name, got, test.want)
		}
	}
}

// No pod of any workload moves until the successor of the previous one is ready.
func TestOneMoveAtATime(t *testing.T) {
	c := newCluster("n1 n1<n2")
	c.deploy("worker", "worker", "n1 n1<n2")
	plan := planner(t, c)
	c.Last = plan().Move
	if step := plan(); !step.Busy {
		t.Errorf("before the cache shows the eviction: %+v", step)
	}
	c.replace(c.Last, "n2")
	c.Pods[1].Status.Conditions[0].Status = corev1.ConditionFalse
	if step := plan(); !step.Busy {
		t.Errorf("before the successor is ready: %+v", step)
	}
	c.Pods[1].Status.Conditions[0].Status = corev1.ConditionTrue
	if step := plan(); step.Move == nil || step.Move.Set != "worker" {
		t.Errorf("after the successor is ready: %+v", step)
	}
}

// The real scheduler may be configured differently, and put the successor on the same node.
func TestWrongGuessEndsTheMoves(t *testing.T) {
	c := newCluster(piled)
	plan := planner(t, c)
	c.replace(plan().Move, "n1")
	if step := plan(); step.Move != nil || len(step.Stay) != 3 {
		t.Errorf("got %+v, want the other three substitutes to stay", step)
	}
}
