package nodes

import (
	"errors"
	"slices"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/tools/cache"

	"github.com/mootkube/moot/sched/partition"
)

func TestEvictorWaitsAsLongAsKubernetes(t *testing.T) {
	filter := podFilter{evictionDelay: 5 * time.Minute, enforced: true}
	for _, tt := range []struct {
		owner         string
		seconds, want int64 // negative: forever
	}{{"ReplicaSet/web", 30, 300}, {"", 600, 600}, {"DaemonSet/agent", -1, -1}, {"StatefulSet/db", 30, 300}, {"Job/job", 30, -1}} {
		pod := ownedPod("pod", tt.owner, tt.seconds)
		pod.Spec.Tolerations[0].Key = corev1.TaintNodeNotReady
		if d, forever := tolerates(filter.apply(pod), corev1.TaintNodeNotReady); forever != (tt.want < 0) || !forever && int64(d.Seconds()) != tt.want {
			t.Errorf("a pod of %q stays for %s, or forever: %t; want %d s", tt.owner, d, forever, tt.want)
		}
	}
}

func TestHideHealthTaints(t *testing.T) {
	evicting := []corev1.Taint{
		{Key: corev1.TaintNodeUnreachable, Effect: corev1.TaintEffectNoExecute}, {Key: corev1.TaintNodeNotReady, Effect: corev1.TaintEffectNoExecute},
		{Key: "mine", Effect: corev1.TaintEffectNoExecute},
	}
	for _, tt := range []struct {
		ready corev1.ConditionStatus
		away  bool
		want  []string
	}{
		{corev1.ConditionFalse, false, []string{corev1.TaintNodeNotReady, "mine"}},
		{corev1.ConditionFalse, true, []string{"mine", taintAway}},
		{corev1.ConditionTrue, false, []string{"mine"}},
	} {
		node := testNode(tt.ready)
		if node.Spec.Taints = slices.Clone(evicting); tt.away {
			node.Spec.Taints = append(node.Spec.Taints, corev1.Taint{Key: taintAway})
		}
		var got []string
		for _, taint := range hideHealthTaints(node).Spec.Taints {
			got = append(got, taint.Key)
		}
		if !slices.Equal(got, tt.want) || node.Spec.Taints[0] != evicting[0] {
			t.Errorf("ready %s, away %t: the evictor sees %v, want %v; the Node has %v", tt.ready, tt.away, got, tt.want, node.Spec.Taints)
		}
	}
}

// After a merge, a healthy pod may be marked as not ready while the other side's substitute is ready.
func TestMarkedPodIsNotDeletedForASubstitute(t *testing.T) {
	pods := cache.NewIndexer(cache.MetaNamespaceKeyFunc, cache.Indexers{byOwner: func(obj any) ([]string, error) { return ownerOf(obj), nil }})
	original := ownedPod("original", "ReplicaSet/web", 5)
	original.Status.Conditions = []corev1.PodCondition{{Type: corev1.PodReady, Status: corev1.ConditionFalse, Reason: reasonSilent, Message: messageSilent("n2", 7)}}
	substitute := annotated(ownedPod("substitute", "ReplicaSet/web", 5), partition.SubstituteFor)
	if err := errors.Join(pods.Add(original), pods.Add(substitute)); err != nil {
		t.Fatal(err)
	}
	for member, want := range map[Health]error{
		{Name: "n2", State: Alive, StartTime: 7}: errReturning,
		{Name: "n2", State: Alive, StartTime: 8}: nil, // it has rebooted
		{Name: "n2", State: Dead, StartTime: 7}:  nil,
	} {
		rules := replicaRules{pods: pods, members: func() []Health { return []Health{member} }}
		if err := rules.checkDelete(original); !errors.Is(err, want) || rules.checkDelete(substitute) != nil {
			t.Errorf("%s, run %d: %v, want %v", member.State, member.StartTime, err, want)
		}
	}
}

func TestWithoutOriginal(t *testing.T) {
	kinds := map[rune]func(*corev1.Pod){
		'p': func(*corev1.Pod) {},
		'o': func(pod *corev1.Pod) { annotated(pod, partition.Substituted) },
		's': func(pod *corev1.Pod) { annotated(pod, partition.SubstituteFor) },
		'x': func(pod *corev1.Pod) { annotated(pod, partition.Substituted).DeletionTimestamp = &metav1.Time{} },
	}
	// Two replicas. p is a plain pod, o an original, x a deleted one, s a substitute.
	for text, want := range map[string]int{"pos": 0, "pxs": 1, "oxss": 1, "ss": 2, "pps": 0, "oos": 0} {
		var pods []*corev1.Pod
		for _, kind := range text {
			pods = append(pods, ownedPod(string(kind), "ReplicaSet/web", 5))
			kinds[kind](pods[len(pods)-1])
		}
		if got := withoutOriginal(pods, 2); len(got) != want {
			t.Errorf("%s: %d substitutes are without an original, want %d", text, len(got), want)
		}
	}
}
