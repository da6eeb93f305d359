package autoscale

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	policyv1 "k8s.io/api/policy/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// cluster returns a cluster with the given pods and three nodes in one group. n1 is the leader.
func cluster(pods ...*corev1.Pod) Cluster {
	return Cluster{
		Groups: []Group{group("small", 1, 5, node("", "2 4Gi"), "n1", "n2", "n3")},
		Nodes:  []*corev1.Node{node("n1", "2 4Gi ready"), node("n2", "2 4Gi ready"), node("n3", "2 4Gi ready")},
		Pods:   pods,
	}
}

func leads(node string) bool { return node == "n1" }

func TestIdleNodes(t *testing.T) {
	annotated := func(value string) func(*corev1.Pod) {
		return func(p *corev1.Pod) { p.Annotations = map[string]string{AnnotationMovable: value} }
	}
	alone := func(p *corev1.Pod) { p.OwnerReferences = nil }
	keeps := func(source corev1.VolumeSource) func(*corev1.Pod) {
		return func(p *corev1.Pod) { p.Spec.Volumes = []corev1.Volume{{Name: "files", VolumeSource: source}} }
	}
	files := keeps(corev1.VolumeSource{EmptyDir: &corev1.EmptyDirVolumeSource{}})
	budget := func(allowed int32, app string) func(*Cluster) {
		return func(c *Cluster) {
			c.Budgets = []*policyv1.PodDisruptionBudget{{
				ObjectMeta: metav1.ObjectMeta{Namespace: "ns"}, Spec: policyv1.PodDisruptionBudgetSpec{Selector: &metav1.LabelSelector{MatchLabels: map[string]string{"app": app}}},
				Status: policyv1.PodDisruptionBudgetStatus{DisruptionsAllowed: allowed},
			}}
		}
	}
	inGroup := func(change func(*Group)) func(*Cluster) { return func(c *Cluster) { change(&c.Groups[0]) } }
	state := func(name, text string) func(*Cluster) {
		return func(c *Cluster) {
			for i, n := range c.Nodes {
				if n.Name == name {
					c.Nodes[i] = node(name, text)
				}
			}
		}
	}
	little := "100m 100Mi"
	for _, tt := range []struct {
		name   string
		pod    *corev1.Pod // on n3
		change func(*Cluster)
		want   string // idle nodes; never includes the leader
	}{
		{"all are empty", nil, nil, "n2 n3"},
		{"used a little", pod("p", little, on("n3")), nil, "n2 n3"},
		{"used half", pod("p", "1 100Mi", on("n3")), nil, "n2"},
		{"used half, by memory", pod("p", "100m 2Gi", on("n3")), nil, "n2"},
		{"used half, by a DaemonSet", pod("p", "1 1Gi", on("n3"), func(p *corev1.Pod) { p.OwnerReferences[0].Kind = "DaemonSet" }), nil, "n2 n3"},
		{"used half, by a Job that is done", pod("p", "1 1Gi", on("n3"), func(p *corev1.Pod) { p.Status.Phase = corev1.PodSucceeded }), nil, "n2 n3"},
		{"pod without a controller", pod("p", little, on("n3"), alone), nil, "n2"},
		{"the same, and it may go", pod("p", little, on("n3"), alone, annotated("true")), nil, "n2 n3"},
		{"the same, and it is going", pod("p", little, on("n3"), alone, func(p *corev1.Pod) { p.DeletionTimestamp = new(metav1.Now()) }), nil, "n2 n3"},
		{"static pod", pod("p", little, on("n3"), alone, func(p *corev1.Pod) { p.Annotations = map[string]string{corev1.MirrorPodAnnotationKey: "x"} }), nil, "n2 n3"},
		{"pod that may not go", pod("p", little, on("n3"), annotated("false")), nil, "n2"},
		{"pod with files", pod("p", little, on("n3"), files), nil, "n2"},
		{"pod with files that may go", pod("p", little, on("n3"), files, annotated("true")), nil, "n2 n3"},
		{"pod with files in memory", pod("p", little, on("n3"), keeps(corev1.VolumeSource{EmptyDir: &corev1.EmptyDirVolumeSource{Medium: corev1.StorageMediumMemory}})), nil, "n2 n3"},
		{"pod with files of the host", pod("p", little, on("n3"), keeps(corev1.VolumeSource{HostPath: &corev1.HostPathVolumeSource{Path: "/srv"}})), nil, "n2"},
		{"budget is used up", pod("p", little, on("n3")), budget(0, "web"), "n2"},
		{"budget allows one", pod("p", little, on("n3")), budget(1, "web"), "n2 n3"},
		{"budget of others", pod("p", little, on("n3")), budget(0, "db"), "n2 n3"},
		{"pod that fits nowhere else", pod("p", little, on("n3"), selects("disk", "ssd")), state("n3", "2 4Gi ready disk=ssd"), "n2"},
		{"pod whose place is a node that is lost", pod("p", little, on("n3"), selects("disk", "ssd")), func(c *Cluster) {
			state("n3", "2 4Gi ready disk=ssd")(c)
			state("n2", "2 4Gi lost disk=ssd taint="+corev1.TaintNodeUnreachable)(c)
		}, ""},
		{"volume on a disk, of a pod that does not run now", nil, func(c *Cluster) { c.Volumes = []*corev1.PersistentVolume{localVolume("v1", "n3")} }, "n2"},
		{"volume on a disk, of nobody", nil, func(c *Cluster) {
			c.Volumes = []*corev1.PersistentVolume{localVolume("v1", "n3")}
			c.Volumes[0].Spec.ClaimRef = nil
		}, "n2 n3"},
		{"the group has its minimum", nil, inGroup(func(g *Group) { g.Min = 3 }), ""},
		{"the group has its minimum of nodes that work", nil, func(c *Cluster) { c.Groups[0].Min = 2; state("n2", "2 4Gi lost")(c) }, ""},
		{"not ready", nil, state("n3", "2 4Gi"), "n2"},
		{"in no group", nil, inGroup(func(g *Group) { delete(g.Nodes, "n3") }), "n2"},
		{"does not say which machine it is", nil, func(c *Cluster) { c.Nodes[2].Spec.ProviderID = ""; c.Groups[0].Instances[2].ID = "cloud://i-77" }, "n2"},
		{"does not say which machine it is, and has its name", nil, func(c *Cluster) { c.Nodes[2].Spec.ProviderID = "" }, "n2 n3"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			c := cluster()
			if tt.pod != nil {
				c.Pods = append(c.Pods, tt.pod)
			}
			if tt.change != nil {
				tt.change(&c)
			}
			idle, remove := Shrink(t.Context(), newSimulator(t), c, leads, nil, at(0))
			if got := strings.Join(slices.Sorted(maps.Keys(idle)), " "); got != tt.want || remove != nil {
				t.Errorf("idle %q, remove %v, want %q", got, remove, tt.want)
			}
		})
	}
}

// A node is removed once it has been continuously idle for long enough. Nodes are removed one at a
// time, longest idle first.
func TestIdleTime(t *testing.T) {
	s := newSimulator(t)
	var idle Idle
	look := func(after time.Duration, c Cluster) string {
		t.Helper()
		var remove *corev1.Node
		if idle, remove = Shrink(t.Context(), s, c, leads, idle, at(after)); remove == nil {
			return ""
		}
		return remove.Name
	}
	busy := pod("p", "1 1Gi", on("n2"))
	for _, step := range []struct {
		after   time.Duration
		cluster Cluster
		want    string
	}{
		{0, cluster(), ""},
		{5 * time.Minute, cluster(busy), ""}, // n2 is needed for a while
		{6 * time.Minute, cluster(), ""},
		{10*time.Minute - time.Second, cluster(), ""},
		{10 * time.Minute, cluster(), "n3"},
		{17 * time.Minute, cluster(), "n3"}, // n2 has been idle for long enough, too
	} {
		if got := look(step.after, step.cluster); got != step.want {
			t.Errorf("after %s: %q, want %q", step.after, got, step.want)
		}
	}
}

// The leader does this every ten seconds.
func BenchmarkShrink(b *testing.B) {
	c := Cluster{Groups: []Group{group("large", 1, 200, nil)}}
	for i := range 100 {
		name := fmt.Sprintf("n%d", i)
		c.Nodes = append(c.Nodes, node(name, "8 16Gi ready"))
		c.Groups[0].Nodes[name] = true
		c.Groups[0].Instances = append(c.Groups[0].Instances, Instance{ID: "cloud://" + name})
		c.Pods = append(c.Pods, pods(30, "100m 100Mi", on(name))...)
	}
	c.Groups[0].Target = len(c.Nodes)
	s := newSimulator(b)
	for b.Loop() {
		if idle, _ := Shrink(b.Context(), s, c, leads, nil, at(0)); len(idle) != len(c.Nodes)-1 {
			b.Fatalf("%d idle nodes", len(idle))
		}
	}
}

// A pod is stranded if the only other node with room for it is also being removed.
func TestStrandedPod(t *testing.T) {
	c := cluster(pod("a", "1500m 1Gi", on("n1")), pod("b", "900m 1Gi", on("n2")), pod("c", "900m 1Gi", on("n3")))
	s := newSimulator(t)
	if got := StrandedPod(t.Context(), s, c, c.Nodes[2]); got != "" {
		t.Error(got)
	}
	c.Nodes[1] = node("n2", "2 4Gi ready taint="+TaintRemoving)
	if got := StrandedPod(t.Context(), s, c, c.Nodes[2]); got != "ns/c" {
		t.Errorf("stranded pod %q, want ns/c because n2 is also being removed", got)
	}
}
