package nodes

import (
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
