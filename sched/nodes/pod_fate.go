package nodes

import (
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/klog/v2"
	v1helper "k8s.io/kubernetes/pkg/apis/core/v1/helper"

	"github.com/mootkube/moot/sched/partition"
)

// action is what the leader does to a pod of a node that is lost or not ready.
type action int

const (
	ignore      action = iota
	stay               // it cannot run elsewhere
	awaitNode          // the node's death is not confirmed
	awaitFence         // it must not run twice, and may still be running
	substitute         // hide it from its owner, which then starts a substitute
	keepHidden         // it has a substitute, and this side may not delete it
	awaitSide          // it has none, and this side may not delete it
	evict              // delete it with its grace period, as Kubernetes does
	replace            // delete it at once, because it blocks its successor
	replaceOnce        // likewise, after the fence has stopped it
)

// fate is an action and the time at which it is due.
type fate struct {
	action action
	due    time.Time
}

// podFacts is what other objects say about a pod.
type podFacts struct {
	local     bool // it has a claim on its node's disk
	abandoned bool // such a claim is being deleted
	bound     bool // its owner puts all pods on this node
	blocks    bool // no substitute or successor can start while it exists
}

// fateOf decides about a pod whose node is not healthy.
func (r rules) fateOf(pod *corev1.Pod, facts podFacts, j judgement) fate {
	terminating, once := pod.DeletionTimestamp != nil, isOnce(pod)
	if j.once.older && !partition.IsOnceForOlderNodes(pod) {
		j.once = onceJudgement{} // no fence stops it
	}
	// A claim may have been terminating for long, while its pod runs.
	facts.abandoned = facts.abandoned && j.verdict == VerdictEvict
	taint := corev1.TaintNodeUnreachable
	if j.verdict == VerdictKeep && !j.planned && !once {
		taint = corev1.TaintNodeNotReady
	}
	toleration, forever := tolerates(pod, taint)
	if terminating || facts.abandoned || j.planned {
		toleration = 0
	}
	switch {
	case !terminating && !facts.abandoned && (forever || hasEnded(pod)):
		return fate{}
	case !facts.abandoned && (facts.local || !terminating && (facts.bound || landsHereAgain(pod))):
		return fate{action: stay}
	case once && !j.once.lost.IsZero():
		return fate{replaceOnce, j.once.lost.Add(toleration)}
	case once && j.once.enforced && j.lost:
		return fate{action: awaitFence}
	case once && j.once.enforced:
		return fate{}
	case j.silent.IsZero() && j.why != "" && !terminating:
		return fate{awaitNode, j.until}
	case j.silent.IsZero():
		return fate{}
	}
	due := j.silent.Add(max(toleration, j.patience))
	substitutes := isReplica(pod) && !once && !facts.abandoned
	switch {
	case substitutes && !terminating && !isSubstituted(pod):
		return fate{substitute, due}
	case terminating && !facts.blocks && !facts.abandoned && !keepsSuccessorOut(pod):
		return fate{}
	case r.primarySince.IsZero() || !j.lost && !j.planned: // upstream evicts from a node that is only not ready
		return waitingFate(pod, j)
	case j.verdict == VerdictEvict && (facts.abandoned || facts.blocks && !once || keepsSuccessorOut(pod)):
		return fate{replace, due}
	case terminating:
		return fate{}
	}
	if substitutes {
		due = due.Add(r.evictionDelay / 10) // the substitute gets time to start
	}
	// The time counts from when this side became primary. After a long outage of the network, the
	// first nodes to meet must not delete the pods of the others.
	return fate{evict, later(due, later(j.silent, r.primarySince).Add(r.evictionDelay))}
}

func waitingFate(pod *corev1.Pod, j judgement) fate {
	switch {
	case pod.DeletionTimestamp != nil:
		return fate{}
	case isSubstituted(pod):
		return fate{action: keepHidden}
	case j.lost:
		return fate{action: awaitSide}
	}
	return fate{}
}

// isReplica reports whether the pod's owner guarantees only a minimum number of pods.
func isReplica(pod *corev1.Pod) bool {
	owner := metav1.GetControllerOfNoCopy(pod)
	return owner != nil && (owner.Kind == "ReplicaSet" || owner.Kind == "ReplicationController")
}

// keepsSuccessorOut reports whether the user lets a pod run twice whose owner starts no other while
// it exists, such as a StatefulSet.
func keepsSuccessorOut(pod *corev1.Pod) bool {
	return !isReplica(pod) && partition.Chosen(pod) == partition.Everywhere && partition.Owner(pod) != nil
}

// landsHereAgain reports whether a pod was put on its node regardless of the node's health, and
// has never run. Its successor would end up there too, so replacing it would loop.
func landsHereAgain(pod *corev1.Pod) bool {
	if pod.Status.StartTime != nil || pod.Status.Phase != corev1.PodPending {
		return false
	}
	if podCondition(pod, corev1.PodScheduled).Status != corev1.ConditionTrue {
		return true // it was created with a node name
	}
	unreachable := corev1.Taint{Key: corev1.TaintNodeUnreachable, Effect: corev1.TaintEffectNoSchedule}
	return pod.Spec.SchedulerName != corev1.DefaultSchedulerName && // the built-in scheduler avoids lost nodes
		slices.ContainsFunc(pod.Spec.Tolerations, func(t corev1.Toleration) bool { return t.ToleratesTaint(klog.Background(), &unreachable, false) })
}

func hasEnded(pod *corev1.Pod) bool {
	return pod.Status.Phase == corev1.PodFailed || pod.Status.Phase == corev1.PodSucceeded
}

// isOver reports whether the pod has ended or is terminating.
func isOver(pod *corev1.Pod) bool { return pod.DeletionTimestamp != nil || hasEnded(pod) }

// tolerates returns how long the pod may stay on a node with a NoExecute taint, by the rules of
// upstream's eviction.
func tolerates(pod *corev1.Pod, taint string) (d time.Duration, forever bool) {
	all, by := v1helper.GetMatchingTolerations(klog.Background(), []corev1.Taint{{Key: taint, Effect: corev1.TaintEffectNoExecute}}, pod.Spec.Tolerations)
	switch {
	case !all:
		return 0, false
	case by[0].TolerationSeconds == nil:
		return 0, true
	}
	const longest = int64(Never / time.Second) // more would overflow a Duration
	return time.Duration(min(max(0, *by[0].TolerationSeconds), longest)) * time.Second, false
}
