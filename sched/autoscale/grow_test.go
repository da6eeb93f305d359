package autoscale

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	storagev1 "k8s.io/api/storage/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

const zone = corev1.LabelTopologyZone

// daemonSet returns a DaemonSet whose pods request "CPUs memory". It runs on every node, or only on
// nodes that have its name as a label.
func daemonSet(name, text string, everywhere bool) *appsv1.DaemonSet {
	set := &appsv1.DaemonSet{ObjectMeta: metav1.ObjectMeta{Namespace: "ns", Name: name, UID: "set"}}
	set.Spec.Template.Spec = pod(name, text).Spec
	if !everywhere {
		set.Spec.Template.Spec.NodeSelector = map[string]string{name: "yes"}
	}
	return set
}

func TestGrow(t *testing.T) {
	small, large := node("", "2 4Gi"), node("", "8 16Gi")
	joined := func(text string, age time.Duration) *corev1.Node {
		n := node("n1", text)
		n.CreationTimestamp = metav1.NewTime(at(-age))
		return n
	}
	for _, tt := range []struct {
		name    string
		cluster Cluster
		want    string // group and machine count, or why a pod gets no machine
		pods    int    // how many pods the order makes room for
	}{
		{"no pod waits", Cluster{Groups: []Group{group("small", 0, 5, small)}}, "", 0},
		{"one machine is enough", Cluster{Groups: []Group{group("small", 0, 5, small)}, Pods: pods(2, "1 1Gi")}, "small 1", 2},
		{"as many as needed", Cluster{Groups: []Group{group("small", 0, 5, small)}, Pods: pods(5, "1 1Gi")}, "small 3", 5},
		{"memory counts, too", Cluster{Groups: []Group{group("small", 0, 5, small)}, Pods: pods(3, "100m 3Gi")}, "small 3", 3},
		{"no more than the maximum", Cluster{Groups: []Group{group("small", 0, 2, small)}, Pods: pods(9, "1 1Gi")}, "small 2", 4},
		{"no more than ten at a time", Cluster{Groups: []Group{group("small", 0, 100, small)}, Pods: pods(30, "2 1Gi")}, "small 10", 10},
		{"the maximum is reached", Cluster{
			Groups: []Group{group("small", 0, 1, small, "n1")}, Nodes: []*corev1.Node{node("n1", "2 4Gi ready")},
			Pods: pods(1, "3 1Gi"),
		}, "small: it has its maximum of 1 nodes", 0},
		{"larger than a machine", Cluster{Groups: []Group{group("small", 0, 5, small)}, Pods: pods(1, "3 1Gi")}, "small: Insufficient cpu", 0},
		{"nobody knows the machines", Cluster{Groups: []Group{group("small", 0, 5, nil)}, Pods: pods(1, "1 1Gi")}, "small: it has no node yet, and its provider does not say what one is like", 0},
		{"no groups", Cluster{Pods: pods(1, "1 1Gi")}, "the provider has no groups of machines", 0},
		{"a node has room meanwhile", Cluster{
			Groups: []Group{group("small", 0, 5, small, "n1")}, Nodes: []*corev1.Node{node("n1", "2 4Gi ready")}, Pods: pods(2, "1 1Gi"),
		}, "", 0},

		{"selector that the group has", Cluster{
			Groups: []Group{group("a", 0, 5, node("", "2 4Gi disk=hdd")), group("b", 0, 5, node("", "2 4Gi disk=ssd"))}, Pods: pods(1, "1 1Gi", selects("disk", "ssd")),
		}, "b 1", 1},
		{"selector that no group has", Cluster{
			Groups: []Group{group("a", 0, 5, small)}, Pods: pods(1, "1 1Gi", selects("disk", "ssd")),
		}, "a: node(s) didn't match Pod's node affinity/selector", 0},
		{"pod for one certain node", Cluster{
			Groups: []Group{group("a", 0, 5, small)}, Pods: pods(1, "1 1Gi", selects(corev1.LabelHostname, "n7")),
		}, "a: node(s) didn't match Pod's node affinity/selector", 0},
		{"taint", Cluster{
			Groups: []Group{group("gpu", 0, 5, node("", "2 4Gi taint=gpu"))}, Pods: pods(1, "1 1Gi"),
		}, "gpu: node(s) had untolerated taint(s)", 0},
		{"taint that is tolerated", Cluster{
			Groups: []Group{group("gpu", 0, 5, node("", "2 4Gi taint=gpu"))}, Pods: pods(1, "1 1Gi", tolerates("gpu")),
		}, "gpu 1", 1},
		{"one on each node", Cluster{Groups: []Group{group("large", 0, 5, large)}, Pods: pods(3, "100m 1Gi", apart(corev1.LabelHostname))}, "large 3", 3},
		{"one in each zone", Cluster{
			Groups: []Group{group("a", 0, 5, node("", "8 16Gi "+zone+"=a"))}, Pods: pods(3, "100m 1Gi", apart(zone)),
		}, "a 1", 1},
		{"spread over nodes", Cluster{
			Groups: []Group{group("large", 0, 5, large, "n1", "n2")}, Nodes: []*corev1.Node{node("n1", "8 16Gi ready"), node("n2", "1 16Gi ready")},
			Pods: append(pods(1, "2 1Gi", spread(corev1.LabelHostname)), pod("there", "100m 1Gi", on("n1"))),
		}, "large 1", 1},
		{"spread over zones", Cluster{
			Groups: []Group{group("a", 0, 5, node("", "8 16Gi "+zone+"=a"), "n1"), group("b", 0, 5, node("", "8 16Gi "+zone+"=b"), "n2")},
			Nodes:  []*corev1.Node{node("n1", "8 16Gi ready "+zone+"=a"), node("n2", "1 16Gi ready "+zone+"=b")},
			Pods:   append(pods(1, "2 1Gi", spread(zone)), pod("there", "100m 1Gi", on("n1"))),
		}, "b 1", 1},

		{"DaemonSets need room, too", Cluster{
			Groups: []Group{group("small", 0, 5, small)}, Pods: pods(2, "1 1Gi"), DaemonSets: []*appsv1.DaemonSet{daemonSet("logs", "100m 1Mi", true)},
		}, "small 2", 2},
		{"DaemonSets for other nodes do not", Cluster{
			Groups: []Group{group("small", 0, 5, small)}, Pods: pods(2, "1 1Gi"), DaemonSets: []*appsv1.DaemonSet{daemonSet("gpu", "100m 1Mi", false)},
		}, "small 1", 2},
		{"no room beside DaemonSets", Cluster{
			Groups: []Group{group("small", 0, 5, small)}, Pods: pods(1, "2 1Gi"), DaemonSets: []*appsv1.DaemonSet{daemonSet("logs", "100m 1Mi", true)},
		}, "small: Insufficient cpu", 0},

		{"the better of two: fewer machines", Cluster{Groups: []Group{group("a", 0, 5, small), group("b", 0, 5, large)}, Pods: pods(4, "2 1Gi")}, "b 1", 4},
		{"the better of two: more pods", Cluster{
			Groups: []Group{group("a", 0, 5, small), group("b", 0, 5, large)}, Pods: append(pods(4, "1 1Gi"), pod("big", "4 1Gi")),
		}, "b 1", 5},
		{"the other, while one is closed", Cluster{
			Groups: []Group{group("a", 0, 5, small), with(group("b", 0, 5, large), func(g *Group) { g.Closed = "sold out" })}, Pods: pods(4, "2 1Gi"),
		}, "a 4", 4},
		{"closed", Cluster{Groups: []Group{with(group("a", 0, 5, large), func(g *Group) { g.Closed = "sold out" })}, Pods: pods(1, "1 1Gi")}, "a: sold out", 0},

		{"ordered already", Cluster{Groups: []Group{with(group("small", 0, 5, small), func(g *Group) { g.Target = 2 })}, Pods: pods(4, "1 1Gi")}, "", 0},
		{"ordered already, and not enough", Cluster{Groups: []Group{with(group("small", 0, 5, small), func(g *Group) { g.Target = 1 })}, Pods: pods(4, "1 1Gi")}, "small 1", 2},
		{"ordered, joined and not ready", Cluster{
			Groups: []Group{group("small", 0, 5, small, "n1")}, Nodes: []*corev1.Node{joined("2 4Gi taint="+corev1.TaintNodeNotReady, time.Minute)}, Pods: pods(2, "1 1Gi"),
		}, "", 0},
		{"ready, and another program prepares it", Cluster{
			Groups: []Group{group("small", 0, 5, small, "n1")}, Nodes: []*corev1.Node{joined("2 4Gi ready taint=node.cilium.io/agent-not-ready", time.Minute)}, Pods: pods(2, "1 1Gi"),
		}, "", 0},
		{"joined long ago and not ready", Cluster{
			Groups: []Group{group("small", 0, 5, small, "n1")}, Nodes: []*corev1.Node{joined("2 4Gi taint="+corev1.TaintNodeNotReady, time.Hour)}, Pods: pods(2, "1 1Gi"),
		}, "small 1", 2},
		{"joined and cordoned", Cluster{
			Groups: []Group{group("small", 0, 5, small, "n1")},
			Nodes:  []*corev1.Node{joined("2 4Gi ready cordoned", time.Minute)},
			Pods:   pods(2, "1 1Gi"),
		}, "small 1", 2},
		{"spread over nodes of which one is going", Cluster{ // the scheduler waits until it is gone
			Groups: []Group{group("small", 0, 5, small, "n1", "n2", "n3")},
			Nodes:  []*corev1.Node{node("n1", "2 4Gi ready"), node("n2", "2 4Gi ready"), node("n3", "2 4Gi ready taint="+TaintRemoving)},
			Pods:   append(pods(1, "100m 1Gi", spread(corev1.LabelHostname)), pod("a", "100m 1Gi", on("n1")), pod("b", "100m 1Gi", on("n2"))),
		}, "", 0},
		{"ordered, while another is being deleted", Cluster{
			Groups: []Group{with(group("small", 0, 5, small, "n1"), func(g *Group) { g.Instances[0].Deleting = true })}, // the target of one counts the new machine
			Nodes:  []*corev1.Node{node("n1", "2 4Gi ready taint="+TaintRemoving)},
			Pods:   pods(2, "1 1Gi"),
		}, "", 0},
	} {
		t.Run(tt.name, func(t *testing.T) {
			order, refused := Grow(t.Context(), newSimulator(t), tt.cluster, at(0))
			var got string
			if order.Count > 0 {
				got = fmt.Sprintf("%s %d", order.Group, order.Count)
			}
			for _, r := range refused {
				got = r.Why
			}
			if !strings.HasPrefix(got, tt.want) || got != "" && tt.want == "" || len(order.Pods) != tt.pods {
				t.Errorf("%q for %d pods, want %q for %d", got, len(order.Pods), tt.want, tt.pods)
			}
		})
	}
}

func with(g Group, change func(*Group)) Group {
	change(&g)
	return g
}

// A pod that the scheduler is not currently trying to place needs no machine.
func TestWaiting(t *testing.T) {
	for _, tt := range []struct {
		name string
		pod  *corev1.Pod
		want bool
	}{
		{"no node", pod("p", "1 1Gi"), true},
		{"runs", pod("p", "1 1Gi", on("n1")), false},
		{"new, not looked at yet", pod("p", "1 1Gi", func(p *corev1.Pod) { p.Status.Conditions = nil }), false},
		{"held by a gate", pod("p", "1 1Gi", func(p *corev1.Pod) { p.Status.Conditions[0].Reason = corev1.PodReasonSchedulingGated }), false},
		{"others make room for it", pod("p", "1 1Gi", func(p *corev1.Pod) { p.Status.NominatedNodeName = "n1" }), false},
		{"deleted", pod("p", "1 1Gi", func(p *corev1.Pod) { p.DeletionTimestamp = new(metav1.Now()) }), false},
		{"failed", pod("p", "1 1Gi", func(p *corev1.Pod) { p.Status.Phase = corev1.PodFailed }), false},
		{"of a DaemonSet", pod("p", "1 1Gi", func(p *corev1.Pod) { p.OwnerReferences[0].Kind = "DaemonSet" }), false},
		{"without a controller", pod("p", "1 1Gi", func(p *corev1.Pod) { p.OwnerReferences = nil }), true},
	} {
		if got := Waiting(tt.pod); got != tt.want {
			t.Errorf("%s: %t", tt.name, got)
		}
	}
}

// The oldest pods come first.
func TestOldestPodsFirst(t *testing.T) {
	all := pods(maxAtOnce+10, "1 1Gi")
	for i, p := range all {
		p.CreationTimestamp = metav1.NewTime(at(-time.Duration(i) * time.Second))
	}
	c := Cluster{Groups: []Group{group("small", 0, 1, node("", "2 4Gi"))}, Pods: all}
	order, _ := Grow(t.Context(), newSimulator(t), c, at(0))
	if len(order.Pods) != 2 || !slices.Contains(order.Pods, all[len(all)-1]) || !slices.Contains(order.Pods, all[len(all)-2]) {
		t.Errorf("%+v", order)
	}
}

// Many oversized pods of a Job do not keep other pods from getting a machine.
func TestManyPodsThatNoMachineHelps(t *testing.T) {
	c := Cluster{Groups: []Group{group("small", 0, 1, node("", "2 4Gi"))}, Pods: pods(maxWaiting-1, "3 1Gi")}
	c.Pods = append(c.Pods, pod("younger", "1 1Gi", func(p *corev1.Pod) { p.CreationTimestamp = metav1.NewTime(at(0)) }))
	s := newSimulator(t)
	if order, _ := Grow(t.Context(), s, c, at(0)); len(order.Pods) != 1 || order.Pods[0].Name != "younger" {
		t.Errorf("%+v", order)
	}
	if _, refused := Grow(t.Context(), s, Cluster{Groups: c.Groups, Pods: c.Pods[:maxWaiting-1]}, at(0)); len(refused) != maxWaiting-1 {
		t.Errorf("%d pods are refused", len(refused))
	}
}

// A pod gets a machine if its volume is provisioned wherever the pod is scheduled. A pod whose
// volume is already on a node gets none, because it must run on that node.
func TestPodsWithVolumes(t *testing.T) {
	class := &storagev1.StorageClass{ObjectMeta: metav1.ObjectMeta{Name: "local"}, Provisioner: "moot.local/path", VolumeBindingMode: new(storagev1.VolumeBindingWaitForFirstConsumer)}
	claim := &corev1.PersistentVolumeClaim{ObjectMeta: metav1.ObjectMeta{Namespace: "ns", Name: "data", UID: "data"}, Spec: corev1.PersistentVolumeClaimSpec{
		StorageClassName: new("local"), AccessModes: []corev1.PersistentVolumeAccessMode{corev1.ReadWriteOnce},
	}}
	c := Cluster{Groups: []Group{group("small", 0, 5, node("", "2 4Gi"))}, Pods: pods(1, "1 1Gi", func(p *corev1.Pod) {
		p.Spec.Volumes = []corev1.Volume{{Name: "data", VolumeSource: corev1.VolumeSource{PersistentVolumeClaim: &corev1.PersistentVolumeClaimVolumeSource{ClaimName: "data"}}}}
	})}
	if order, refused := Grow(t.Context(), newSimulator(t, class, claim), c, at(0)); order.Count != 1 {
		t.Errorf("%+v, %+v", order, refused)
	}
	bound := claim.DeepCopy()
	bound.Spec.VolumeName, bound.Status.Phase = "v1", corev1.ClaimBound
	bound.Annotations = map[string]string{"pv.kubernetes.io/bind-completed": "yes"}
	if order, refused := Grow(t.Context(), newSimulator(t, class, bound, localVolume("v1", "n1")), c, at(0)); order.Count != 0 || len(refused) != 1 {
		t.Errorf("%+v, %+v", order, refused)
	}
}

// localVolume returns a volume on a node's disk, provisioned for the claim ns/data.
func localVolume(name, node string) *corev1.PersistentVolume {
	v := &corev1.PersistentVolume{ObjectMeta: metav1.ObjectMeta{Name: name}}
	v.Spec.Local, v.Spec.ClaimRef = &corev1.LocalVolumeSource{Path: "/data/" + name}, &corev1.ObjectReference{Namespace: "ns", Name: "data", UID: "data"}
	v.Spec.NodeAffinity = &corev1.VolumeNodeAffinity{Required: &corev1.NodeSelector{NodeSelectorTerms: []corev1.NodeSelectorTerm{{
		MatchExpressions: []corev1.NodeSelectorRequirement{{Key: corev1.LabelHostname, Operator: corev1.NodeSelectorOpIn, Values: []string{node}}},
	}}}}
	return v
}
