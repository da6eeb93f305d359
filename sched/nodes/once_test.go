package nodes

import (
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	storagev1 "k8s.io/api/storage/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/mootkube/moot/sched/partition"
)

func withPolicy(pod *corev1.Pod, policy partition.Policy) *corev1.Pod {
	pod.Annotations = map[string]string{partition.Inherited: string(policy)}
	return pod
}

func TestOncePodsWaitForTheFence(t *testing.T) {
	done, ending := ownedPod("done", "Job/job", 5), ownedPod("ending", "StatefulSet/db", 300)
	done.Status.Phase, ending.DeletionTimestamp = corev1.PodSucceeded, &metav1.Time{Time: at(-9)}
	nas := ownedPod("nas", "ReplicaSet/nas", 5)
	nas.Annotations = map[string]string{partition.ExclusiveAnnotation: "data"}
	pods := []*corev1.Pod{
		ownedPod("db-0", "StatefulSet/db", 5), withPolicy(ownedPod("single", "ReplicaSet/single", 60), partition.Once),
		ownedPod("loyal-0", "StatefulSet/loyal", -1), done, ending, nas,
	}
	const waiting = "db-0:fence single:fence ending:fence nas:fence"
	const due = "db-0:once@-5 single:once@50 ending:once@-10 nas:once@-5"
	dead := judgement{verdict: VerdictEvict, lost: true, silent: at(-10)}
	stalled := judgement{verdict: VerdictStall, lost: true, silent: at(-10)}
	fenced := Side{Primary: true, Fenced: []string{"n2"}}
	for _, tt := range []struct {
		name      string
		j         judgement
		side      Side
		overdue   time.Time
		want, why string
	}{
		{name: "fenced", j: dead, side: fenced, want: due},
		{name: "an older node", j: dead, side: Side{Primary: true, Fenced: []string{"n2"}, Older: []string{"n2"}}, want: "db-0:once@-5 single:once@50 ending:once@-10 nas:evict@290"},
		{name: "lease not ended", j: dead, side: Side{Primary: true}, want: waiting, why: "run lease"},
		{name: "parked", j: dead, side: Side{Primary: true, Parked: []string{"n2"}}, want: waiting, why: "moot remove n2"},
		{name: "not primary", j: dead, side: Side{Why: "1 of 3"}, want: waiting, why: "1 of 3"},
		{name: "perhaps not dead", j: judgement{verdict: VerdictExpect, lost: true, why: "starts"}, side: fenced, want: waiting, why: "starts"},
		{name: "no kubelet", j: judgement{verdict: VerdictAbandon, lost: true}, side: Side{Primary: true}, want: waiting, why: "kubelet"},
		{name: "stalled", j: stalled, side: Side{Primary: true}, want: waiting, why: "run lease"},
		{name: "stalled and fenced", j: stalled, side: fenced, overdue: at(-10), want: due},
		{name: "returning", j: judgement{verdict: VerdictKeep}, side: fenced},
		{name: "alive and fenced for long", j: judgement{verdict: VerdictKeep}, side: fenced, overdue: at(-10), want: due},
		{
			name: "shut down", j: judgement{verdict: VerdictWait, planned: true, silent: at(-10)}, side: fenced,
			want: "db-0:once@-10 single:once@-10 ending:once@-10 nas:once@-10",
		},
	} {
		tt.j.once = judgeOnce("n2", tt.j, tt.side, tt.overdue)
		if got := showFates(testRules, pods, podFacts{}, tt.j); got != tt.want || !strings.Contains(tt.j.once.why, tt.why) {
			t.Errorf("%s: %s because %q; want %s because %q", tt.name, got, tt.j.once.why, tt.want, tt.why)
		}
	}
}

func TestStrandedOn(t *testing.T) {
	var nodes []*corev1.Node
	for name, zone := range map[string]string{"n1": "a", "n2": "a", "n3": "b", "n4": "b"} {
		nodes = append(nodes, &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: name, Labels: map[string]string{corev1.LabelHostname: name, "zone": zone}}})
	}
	judged := map[string]judgement{"n1": {}, "n2": {lost: true}, "n3": {lost: true}, "n4": {lost: true}, "new": {verdict: VerdictExpect}, "left": {verdict: VerdictRemove}}
	for _, tt := range []struct{ key, value, want string }{
		{corev1.LabelHostname, "n1", ""},
		{corev1.LabelHostname, "n2", "n2"},
		{corev1.LabelHostname, "removed", "removed"},
		{corev1.LabelHostname, "left", "left"},
		{corev1.LabelHostname, "new", ""},
		{"zone", "a", ""},
		{"zone", "b", "n3 n4"},
		{"zone", "mistyped", ""},
	} {
		volume := &corev1.PersistentVolume{Spec: corev1.PersistentVolumeSpec{NodeAffinity: &corev1.VolumeNodeAffinity{Required: &corev1.NodeSelector{
			NodeSelectorTerms: []corev1.NodeSelectorTerm{{MatchExpressions: []corev1.NodeSelectorRequirement{{Key: tt.key, Operator: corev1.NodeSelectorOpIn, Values: []string{tt.value}}}}},
		}}}}
		if got := strandedOn(volume, nodes, judged); !slices.Equal(got, strings.Fields(tt.want)) {
			t.Errorf("%s=%s: %v, want %s", tt.key, tt.value, got, tt.want)
		}
	}
}

func TestClaimDecidesBeforeItsClass(t *testing.T) {
	meta := func(choice string) (m metav1.ObjectMeta) {
		if choice != "" {
			m.Annotations = map[string]string{partition.OnNodeLoss: choice}
		}
		return m
	}
	for _, tt := range []struct {
		claim, class string
		want         bool
	}{{"", "", false}, {partition.StartEmpty, "", true}, {"", partition.StartEmpty, true}, {partition.Wait, partition.StartEmpty, false}} {
		if got := startsEmpty(&corev1.PersistentVolumeClaim{ObjectMeta: meta(tt.claim)}, &storagev1.StorageClass{ObjectMeta: meta(tt.class)}); got != tt.want {
			t.Errorf("claim %q, class %q: starts empty: %t", tt.claim, tt.class, got)
		}
	}
}

func TestWhichVolumesAreGivenUp(t *testing.T) {
	fenced := judgement{verdict: VerdictEvict, lost: true, once: onceJudgement{lost: at(-10)}}
	stalled, shutDown := fenced, fenced
	stalled.verdict, shutDown.planned = VerdictStall, true
	for _, tt := range []struct {
		name string
		j    judgement
		node *corev1.Node
		want bool
	}{
		{"fenced", fenced, &corev1.Node{}, true},
		{"removed", judgement{verdict: VerdictRemove}, nil, true},
		{"not fenced", judgement{lost: true}, &corev1.Node{}, false},
		{"stalled", stalled, &corev1.Node{}, false},
		{"shut down", shutDown, &corev1.Node{}, false},
		{"drained", fenced, &corev1.Node{Spec: corev1.NodeSpec{Unschedulable: true}}, false},
		{"not known, as after a restore", judgement{}, nil, false},
	} {
		if got := mayGiveUp(tt.j, tt.node); got != tt.want {
			t.Errorf("%s: %t", tt.name, got)
		}
	}
}

func TestLastCopyIsKept(t *testing.T) {
	pod, starting, ready := ownedPod("db-0", "StatefulSet/db", 5), ownedPod("db-1", "StatefulSet/db", 5), ownedPod("db-2", "StatefulSet/db", 5)
	ready.Status.Conditions = []corev1.PodCondition{{Type: corev1.PodReady, Status: corev1.ConditionTrue}}
	for _, tt := range []struct {
		name     string
		siblings []*corev1.Pod
		node     Verdict
		want     bool
	}{
		{"only replica", []*corev1.Pod{pod}, VerdictKeep, false},
		{"another is ready", []*corev1.Pod{pod, starting, ready}, VerdictKeep, false},
		{"no other is ready", []*corev1.Pod{pod, starting}, VerdictKeep, true},
		{"the ready one is lost, too", []*corev1.Pod{pod, ready}, VerdictEvict, true},
	} {
		if got := mayBeLastCopy(pod, tt.siblings, map[string]judgement{"n2": {verdict: tt.node}}); got != tt.want {
			t.Errorf("%s: %t", tt.name, got)
		}
	}
}
