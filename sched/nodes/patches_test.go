package nodes

import (
	"encoding/json"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/equality"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/strategicpatch"
)

// apply applies a patch as the API server does.
func apply[T any](t *testing.T, obj *T, patch []byte) *T {
	t.Helper()
	if patch == nil {
		return obj
	}
	before, err := json.Marshal(obj)
	if err != nil {
		t.Fatal(err)
	}
	var out T
	after, err := strategicpatch.StrategicMergePatch(before, patch, out)
	if err != nil {
		t.Fatal(err)
	}
	if err := json.Unmarshal(after, &out); err != nil {
		t.Fatal(err)
	}
	return &out
}

func testNode(status corev1.ConditionStatus) *corev1.Node {
	past := metav1.NewTime(time.Unix(1_700_000_000, 0))
	return &corev1.Node{
		ObjectMeta: metav1.ObjectMeta{Name: "n2", UID: "u", ResourceVersion: "7"},
		Spec:       corev1.NodeSpec{Taints: []corev1.Taint{{Key: "mine", Effect: corev1.TaintEffectNoExecute}}},
		Status: corev1.NodeStatus{Conditions: []corev1.NodeCondition{
			{Type: corev1.NodeMemoryPressure, Status: corev1.ConditionFalse, Reason: "KubeletHasSufficientMemory", LastTransitionTime: past},
			{Type: corev1.NodeReady, Status: status, Reason: "KubeletSays", LastHeartbeatTime: past, LastTransitionTime: past},
		}},
	}
}

func testPod(ready corev1.ConditionStatus) *corev1.Pod {
	past := metav1.NewTime(time.Unix(1_700_000_000, 0))
	return &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{Name: "web", Namespace: "default", UID: "u", ResourceVersion: "7"},
		Spec:       corev1.PodSpec{NodeName: "n2"},
		Status: corev1.PodStatus{Conditions: []corev1.PodCondition{
			{Type: corev1.ContainersReady, Status: ready, ObservedGeneration: 1, LastTransitionTime: past},
			{Type: corev1.PodReady, Status: ready, ObservedGeneration: 1, LastTransitionTime: past},
		}},
	}
}

func TestMarkNodeDead(t *testing.T) {
	now := at(0)
	for _, status := range []corev1.ConditionStatus{corev1.ConditionTrue, corev1.ConditionFalse} {
		before := testNode(status)
		gone := apply(t, before, markNodeDead(before, 5, now))
		c := nodeReady(gone)
		if c.Status != corev1.ConditionUnknown || c.Reason != reasonDead || c.LastHeartbeatTime.IsZero() {
			t.Fatalf("Ready condition after marking the node dead: %+v", c)
		}
		if !isConfirmedDead(gone) {
			t.Error("the node's death is not confirmed")
		}
		if isStarting(before) || !isStarting(gone) {
			t.Errorf("status was %s: isStarting is %v before the node is marked dead and %v after, want false and true", status, isStarting(before), isStarting(gone))
		}
		away := gone.DeepCopy()
		away.Spec.Taints = append(away.Spec.Taints, corev1.Taint{Key: taintAway, Effect: corev1.TaintEffectNoSchedule})
		if isConfirmedDead(away) {
			t.Error("the node's death is confirmed although it is expected back")
		}
		if len(gone.Status.Conditions) != 2 || gone.Status.Conditions[0].Status != corev1.ConditionFalse {
			t.Errorf("other conditions have changed: %+v", gone.Status.Conditions)
		}
		if markNodeDead(gone, 5, now) != nil {
			t.Error("the node was marked dead twice")
		}
		if unmarkNodeDead(gone, 6, now) != nil {
			t.Error("the mark was removed for another run of the member")
		}
		if back := nodeReady(apply(t, gone, unmarkNodeDead(gone, 5, now))); back.Status != status || back.Reason == reasonDead {
			t.Errorf("status was %s, restored as %+v", status, back)
		}
	}
	if n := testNode(corev1.ConditionUnknown); markNodeDead(n, 5, now) != nil || unmarkNodeDead(n, 5, now) != nil {
		t.Error("a condition set by upstream was changed")
	}
	fresh := &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: "n2"}}
	if markNodeDead(fresh, 5, now) != nil {
		t.Error("a node that never reported was marked dead")
	}
	if isConfirmedDead(fresh) {
		t.Error("a node that never reported counts as released")
	}
}

func TestTaintNode(t *testing.T) {
	before := testNode(corev1.ConditionTrue)
	if untaintNode(before) != nil {
		t.Error("got a patch to untaint a node without the taint")
	}
	closed := before.DeepCopy()
	var patch patch
	if err := json.Unmarshal(taintNode(before, ""), &patch); err != nil {
		t.Fatal(err)
	}
	closed.Spec.Taints = patch.Spec.Taints // the list is replaced as a whole
	if len(closed.Spec.Taints) != 2 || closed.Spec.Taints[0].Key != "mine" || !hasAwayTaint(closed) || taintNode(closed, "") != nil {
		t.Errorf("taints after tainting: %+v", closed.Spec.Taints)
	}
	if patch.Metadata.ResourceVersion != "7" || patch.Metadata.UID != "u" {
		t.Errorf("the patch would overwrite others' taints: %+v", patch.Metadata)
	}
	if err := json.Unmarshal(untaintNode(closed), &patch); err != nil {
		t.Fatal(err)
	}
	if len(patch.Spec.Taints) != 1 || patch.Spec.Taints[0].Key != "mine" {
		t.Errorf("taints after untainting: %+v", patch.Spec.Taints)
	}
	last := &corev1.Node{Spec: corev1.NodeSpec{Taints: closed.Spec.Taints[1:]}}
	if open := apply(t, last, untaintNode(last)); hasAwayTaint(open) {
		t.Error("the last taint was not removed")
	}
}

// After a short outage the pod is exactly as its kubelet wrote it.
func TestMarkPodUnready(t *testing.T) {
	before := testPod(corev1.ConditionTrue)
	silent := apply(t, before, markPodUnready(before, 5))
	c := podReady(silent)
	if c.Status != corev1.ConditionFalse || !isMarkedUnready(silent) || !c.LastTransitionTime.Equal(&before.Status.Conditions[1].LastTransitionTime) {
		t.Fatalf("Ready condition after marking the pod unready: %+v", c)
	}
	if markPodUnready(silent, 5) != nil || restorePod(before, 5) != nil {
		t.Error("got a patch for a pod that is already in the wanted state")
	}
	if restorePod(silent, 6) != nil {
		t.Error("restored for another run of the member: its kubelet must report the pod's status")
	}
	if back := apply(t, silent, restorePod(silent, 5)); !equality.Semantic.DeepEqual(back.Status, before.Status) {
		t.Errorf("restored:\n%+v\nwas:\n%+v", back.Status, before.Status)
	}
	unready := testPod(corev1.ConditionFalse)
	if markPodUnready(unready, 5) != nil || restorePod(unready, 5) != nil {
		t.Error("patched a pod that its kubelet reports as not ready")
	}
}

// A stripped object has all fields that the decisions read.
func TestStripKeepsWhatMatters(t *testing.T) {
	pod, node := testPod(corev1.ConditionTrue), testNode(corev1.ConditionTrue)
	pod.Labels = map[string]string{"big": "one"}
	node.Status.Images = make([]corev1.ContainerImage, 50)
	small, err := strip(pod.DeepCopy())
	if err != nil || small.(*corev1.Pod).Labels != nil || string(markPodUnready(small.(*corev1.Pod), 5)) != string(markPodUnready(pod, 5)) {
		t.Errorf("stripped pod: %+v, %v", small, err)
	}
	less, err := strip(node.DeepCopy())
	if err != nil || less.(*corev1.Node).Status.Images != nil {
		t.Fatalf("stripped node: %+v, %v", less, err)
	}
	n := less.(*corev1.Node)
	if string(markNodeDead(n, 5, at(0))) != string(markNodeDead(node, 5, at(0))) || string(taintNode(n, "")) != string(taintNode(node, "")) {
		t.Error("the stripped node gets a different patch")
	}
	if !sameNode(n, node) || !samePod(small.(*corev1.Pod), pod) {
		t.Error("stripping counts as a change")
	}
}
