package nodes

import (
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/mootkube/moot/sched/partition"
)

// showFates lists the pods that are not ignored as name:action@due.
func showFates(r rules, pods []*corev1.Pod, facts podFacts, j judgement) string {
	names := map[action]string{
		stay: "stay", awaitNode: "wait", awaitFence: "fence", substitute: "substitute", keepHidden: "hidden", awaitSide: "side",
		evict: "evict", replace: "replace", replaceOnce: "once",
	}
	var out []string
	for _, pod := range pods {
		if f := r.fateOf(pod, facts, j); !f.due.IsZero() {
			out = append(out, fmt.Sprintf("%s:%s@%g", pod.Name, names[f.action], f.due.Sub(at(0)).Seconds()))
		} else if f.action != ignore {
			out = append(out, pod.Name+":"+names[f.action])
		}
	}
	return strings.Join(out, " ")
}

func annotated(pod *corev1.Pod, key string) *corev1.Pod {
	metav1.SetMetaDataAnnotation(&pod.ObjectMeta, key, "n2")
	return pod
}

func TestFates(t *testing.T) {
	over, leaving := ownedPod("over", "ReplicaSet/web", 5), ownedPod("leaving", "ReplicaSet/web", 5)
	over.Status.Phase, leaving.DeletionTimestamp = corev1.PodFailed, &metav1.Time{Time: at(-9)}
	pods := []*corev1.Pod{
		ownedPod("web", "ReplicaSet/web", 5), annotated(ownedPod("hidden", "ReplicationController/old", 5), partition.Substituted),
		ownedPod("bare", "", 5), withPolicy(ownedPod("cache", "StatefulSet/cache", 5), partition.Everywhere), leaving,
		ownedPod("agent", "DaemonSet/agent", -1), over,
	}
	minority, newlyPrimary := testRules, testRules
	minority.primarySince, newlyPrimary.primarySince = time.Time{}, at(0)
	dead := judgement{verdict: VerdictEvict, lost: true, silent: at(-10)}
	for _, tt := range []struct {
		name  string
		rules rules
		facts podFacts
		j     judgement
		want  string
	}{
		{"dead", testRules, podFacts{}, dead, "web:substitute@-5 hidden:evict@290 bare:evict@290 cache:replace@-5"},
		{"this side is not primary", minority, podFacts{blocks: true}, dead, "web:substitute@-5 hidden:hidden bare:side cache:side"},
		{"this side has just become primary", newlyPrimary, podFacts{}, dead, "web:substitute@-5 hidden:evict@300 bare:evict@300 cache:replace@-5"},
		{"they block their successors", testRules, podFacts{blocks: true}, dead, "web:substitute@-5 hidden:replace@-5 bare:replace@-5 cache:replace@-5 leaving:replace@-10"},
		{"local claims", testRules, podFacts{local: true, blocks: true}, dead, "web:stay hidden:stay bare:stay cache:stay leaving:stay"},
		{"bound to the node", testRules, podFacts{bound: true}, dead, "web:stay hidden:stay bare:stay cache:stay"},
		{
			"their claims were deleted", testRules, podFacts{local: true, abandoned: true}, dead,
			"web:replace@-10 hidden:replace@-10 bare:replace@-10 cache:replace@-10 leaving:replace@-10 agent:replace@-10 over:replace@-10",
		},
		{
			"a claim is terminating on a stalled node", testRules, podFacts{local: true, abandoned: true}, judgement{verdict: VerdictStall, lost: true, silent: at(0)},
			"web:stay hidden:stay bare:stay cache:stay leaving:stay",
		},
		{"perhaps not dead", testRules, podFacts{}, judgement{verdict: VerdictExpect, lost: true, why: "starts", until: at(9)}, "web:wait@9 hidden:wait@9 bare:wait@9 cache:wait@9"},
		{
			"stalled", testRules, podFacts{blocks: true}, judgement{verdict: VerdictStall, lost: true, silent: at(50), patience: 5 * time.Minute},
			"web:substitute@350 hidden:evict@380 bare:evict@350 cache:evict@350",
		},
		{"shutting down", testRules, podFacts{}, judgement{verdict: VerdictWait, planned: true, silent: at(0)}, "web:substitute@0 hidden:evict@300 bare:evict@300 cache:evict@300"},
	} {
		if got := showFates(tt.rules, pods, tt.facts, tt.j); got != tt.want {
			t.Errorf("%s:\ngot  %s\nwant %s", tt.name, got, tt.want)
		}
	}
}

func TestTolerationsDelayFates(t *testing.T) {
	intolerant := ownedPod("none", "ReplicaSet/web", 5)
	intolerant.Spec.Tolerations = nil
	pods := []*corev1.Pod{intolerant, ownedPod("long", "ReplicaSet/web", 600), ownedPod("bare", "", 600), ownedPod("always", "ReplicaSet/web", -1)}
	if got, want := showFates(testRules, pods, podFacts{}, judgement{verdict: VerdictEvict, lost: true, silent: at(0)}), "none:substitute@0 long:substitute@600 bare:evict@600"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
	if d, _ := tolerates(ownedPod("huge", "", math.MaxInt64), corev1.TaintNodeUnreachable); d < 24*time.Hour {
		t.Errorf("the longest toleration lasts %s", d)
	}
}

// A node that is only not ready gets substitutes. Upstream evicts its pods.
func TestNotReadyNodeGetsSubstitutes(t *testing.T) {
	pods := []*corev1.Pod{ownedPod("web", "ReplicaSet/web", 30), ownedPod("bare", "", 30)}
	for _, pod := range pods {
		pod.Spec.Tolerations[0].Key = corev1.TaintNodeNotReady
	}
	if got := showFates(testRules, pods, podFacts{}, judgement{verdict: VerdictKeep, silent: at(0)}); got != "web:substitute@30" {
		t.Error(got)
	}
}

func TestPodsThatWouldLandThereAgainStay(t *testing.T) {
	pending := func(name, scheduler string, scheduled, tolerant bool) *corev1.Pod {
		pod := ownedPod(name, "ReplicaSet/web", 5)
		pod.Status.Phase, pod.Spec.SchedulerName = corev1.PodPending, scheduler
		if scheduled {
			pod.Status.Conditions = []corev1.PodCondition{{Type: corev1.PodScheduled, Status: corev1.ConditionTrue}}
		}
		if tolerant {
			pod.Spec.Tolerations = append(pod.Spec.Tolerations, corev1.Toleration{Operator: corev1.TolerationOpExists, Effect: corev1.TaintEffectNoSchedule})
		}
		return pod
	}
	pods := []*corev1.Pod{
		pending("named", corev1.DefaultSchedulerName, false, false), pending("foreign", "other", true, true),
		pending("unlucky", corev1.DefaultSchedulerName, true, true), pending("careful", "other", true, false),
	}
	const want = "named:stay foreign:stay unlucky:substitute@5 careful:substitute@5"
	if got := showFates(testRules, pods, podFacts{}, judgement{verdict: VerdictEvict, lost: true, silent: at(0)}); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
