package sched

import (
	"fmt"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
)

// ownedPod returns a pod on n2 with an owner such as "ReplicaSet/web". It tolerates the loss of its
// node for seconds, or forever if that is negative.
func ownedPod(name, owner string, seconds int64) *corev1.Pod {
	pod := &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{Name: name, Namespace: "ns", UID: types.UID(name)},
		Spec:       corev1.PodSpec{NodeName: "n2"},
	}
	toleration := corev1.Toleration{Key: corev1.TaintNodeUnreachable, Operator: corev1.TolerationOpExists, Effect: corev1.TaintEffectNoExecute}
	if seconds >= 0 {
		toleration.TolerationSeconds = &seconds
	}
	pod.Spec.Tolerations = []corev1.Toleration{toleration}
	if kind, owner, ok := strings.Cut(owner, "/"); ok {
		pod.OwnerReferences = []metav1.OwnerReference{{Kind: kind, Name: owner, UID: types.UID(owner), Controller: new(true)}}
	}
	return pod
}

func TestClassifyLostPods(t *testing.T) {
	over, leaving, intolerant := ownedPod("over", "ReplicaSet/web", 5), ownedPod("leaving", "ReplicaSet/web", 5), ownedPod("intolerant", "ReplicaSet/web", 5)
	over.Status.Phase = corev1.PodFailed
	leaving.DeletionTimestamp = &metav1.Time{Time: at(-9)}
	intolerant.Spec.Tolerations = nil
	pods := []*corev1.Pod{
		ownedPod("web", "ReplicaSet/web", 5), ownedPod("patient", "ReplicaSet/web", 300), ownedPod("old", "ReplicationController/old", 0),
		ownedPod("job", "Job/job", 5), ownedPod("db-0", "StatefulSet/db", 5), ownedPod("bare", "", 5),
		ownedPod("agent", "DaemonSet/agent", -1), ownedPod("loyal", "ReplicaSet/web", -1), over, leaving, intolerant,
	}
	tests := []struct {
		name    string
		j       judgement
		replace string
		waiting string
	}{
		{"lost with most others", judgement{verdict: VerdictMassFailure, lost: true, silent: at(-10), why: "most"}, "web@-5 patient@290 old@-10 intolerant@-10", "job db-0 bare"},
		{"lost alone: the rest is upstream's", judgement{verdict: VerdictEvict, lost: true, silent: at(-10)}, "web@-5 patient@290 old@-10 intolerant@-10", ""},
		{"perhaps not dead", judgement{verdict: VerdictExpect, lost: true, why: "starts"}, "", "web patient old job db-0 bare intolerant"},
		{"without a kubelet", judgement{verdict: VerdictAbandon, lost: true}, "", ""},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			lost := classifyLostPods(pods, tt.j)
			var replace, waiting []string
			for _, pod := range lost.replace {
				replace = append(replace, fmt.Sprintf("%s@%g", pod.Name, pod.due.Sub(at(0)).Seconds()))
			}
			for _, pod := range lost.waiting {
				waiting = append(waiting, pod.Name)
			}
			if got := strings.Join(replace, " "); got != tt.replace {
				t.Errorf("replaced pods: %s, want %s", got, tt.replace)
			}
			if got := strings.Join(waiting, " "); got != tt.waiting {
				t.Errorf("waiting pods: %s, want %s", got, tt.waiting)
			}
		})
	}
}

// Each owner gets one replacement before any owner gets a second. Owners with pods on other nodes
// come later.
func TestUrgentFirst(t *testing.T) {
	var pods []lostPod
	for _, name := range []string{"a3", "a1", "a2", "b1", "c2", "c1"} {
		pods = append(pods, lostPod{Pod: ownedPod(name, "ReplicaSet/"+name[:1], 5)})
	}
	urgentFirst(pods, func(owner types.UID) int { return map[types.UID]int{"b": 2}[owner] })
	var got []string
	for _, pod := range pods {
		got = append(got, pod.Name)
	}
	if want := "a1 c1 a2 c2 a3 b1"; strings.Join(got, " ") != want {
		t.Errorf("order %v, want %s", got, want)
	}
}

// The evictor does not see a node's health taints while its pods must wait, or when it is ready
// again. It always sees the user's taints.
func TestHideHealthTaints(t *testing.T) {
	mine := corev1.Taint{Key: "mine", Effect: corev1.TaintEffectNoExecute}
	node := &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: "n2"}, Spec: corev1.NodeSpec{Taints: []corev1.Taint{
		{Key: corev1.TaintNodeUnreachable, Effect: corev1.TaintEffectNoSchedule},
		{Key: corev1.TaintNodeUnreachable, Effect: corev1.TaintEffectNoExecute}, mine,
	}}}
	evicts := func() (keys []string) {
		t.Helper()
		seen, err := hideHealthTaints(node)
		if err != nil {
			t.Fatal(err)
		}
		for _, taint := range seen.(*corev1.Node).Spec.Taints {
			if taint.Effect == corev1.TaintEffectNoExecute {
				keys = append(keys, taint.Key)
			}
		}
		return keys
	}
	if got := evicts(); len(got) != 2 {
		t.Errorf("eviction taints of a dead node: %v", got)
	}
	node.Status.Conditions = []corev1.NodeCondition{{Type: corev1.NodeReady, Status: corev1.ConditionTrue}}
	if got := evicts(); len(got) != 1 || got[0] != "mine" {
		t.Errorf("eviction taints of a node that is ready again: %v", got)
	}
	node.Status.Conditions = nil
	node.Spec.Taints = append(node.Spec.Taints, corev1.Taint{Key: taintAway, Effect: corev1.TaintEffectNoSchedule})
	if got := evicts(); len(got) != 1 || got[0] != "mine" {
		t.Errorf("eviction taints of a node whose pods must wait: %v", got)
	}
	if len(node.Spec.Taints) != 4 {
		t.Error("the Node itself was changed")
	}
}
