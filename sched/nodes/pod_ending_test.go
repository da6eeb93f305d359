package nodes

import (
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/mootkube/moot/sched/partition"
)

func TestSubstitutesWaitForMembersToCatchUp(t *testing.T) {
	now := time.Now()
	for name, c := range map[string]struct {
		state     State
		ago, want time.Duration
		merging   bool
	}{
		"just back":             {Alive, 2 * time.Second, 8 * time.Second, true},
		"still merging":         {Alive, 20 * time.Second, 5 * time.Second, true},
		"follows":               {Alive, 20 * time.Second, 0, false},
		"never follows":         {Alive, mergeWithin, 0, true},
		"another member is off": {Dead, time.Second, 0, true},
	} {
		members := []Health{{State: c.state, Since: now.Add(-c.ago), Merging: c.merging}}
		if got := max(0, caughtUpAt(now, members, 10*time.Second).Sub(now)); got != c.want {
			t.Errorf("%s: waits %s, want %s", name, got, c.want)
		}
	}
}

func TestEndingSubstitutesAreTakenBack(t *testing.T) {
	judged := map[string]judgement{"up": {verdict: VerdictKeep}, "suspect": {verdict: VerdictSuspect}}
	const ready, unready = corev1.ConditionTrue, corev1.ConditionFalse
	kinds := map[rune]struct {
		node        string
		ready       corev1.ConditionStatus
		annotations []string
	}{
		'p': {"up", ready, nil},
		'm': {"suspect", unready, nil}, // marked by the leader
		'o': {"suspect", ready, []string{partition.Substituted}},
		's': {"up", ready, []string{partition.SubstituteFor}},
		'n': {"up", unready, []string{partition.SubstituteFor}}, // new
		'e': {"up", ready, []string{partition.SubstituteFor, partition.Ending}},
		'x': {"suspect", ready, []string{partition.SubstituteFor, partition.Ending}},
	}
	// The owner wants two replicas.
	for text, want := range map[string]int{"ppe": 0, "pme": 0, "poe": 1, "pe": 1, "poee": 1, "ooee": 2, "pone": 1, "pose": 0, "pox": 0} {
		var pods []*corev1.Pod
		for _, letter := range text {
			kind, pod := kinds[letter], ownedPod(string(letter), "ReplicaSet/web", 5)
			pod.Spec.NodeName, pod.Status.Conditions = kind.node, []corev1.PodCondition{{Type: corev1.PodReady, Status: kind.ready}}
			for _, key := range kind.annotations {
				annotated(pod, key)
			}
			pods = append(pods, pod)
		}
		if got := takenBack(pods, 2, judged); len(got) != want {
			t.Errorf("%s: %d are taken back, want %d", text, len(got), want)
		}
	}
}
