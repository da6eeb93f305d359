package sched

import (
	"cmp"
	"context"
	"slices"
	"time"

	"golang.org/x/time/rate"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/klog/v2"
	v1helper "k8s.io/kubernetes/pkg/apis/core/v1/helper"

	"github.com/mootkube/moot/sched/partition"
)

// The rate and burst of pod replacements, per remaining node. With much higher values, the last
// node of a cluster would start all pods at once and finish none.
const (
	replacesPerSecond = 5
	replacesBurst     = 15
)

// lostPod is a pod on a dead node that is to be replaced.
type lostPod struct {
	*corev1.Pod
	due time.Time // when it no longer tolerates the loss of its node
	// rank is how many pods of the same owner run, or are to be replaced, before
	// this one.
	rank int
	// fenced: it must not run twice, and has surely stopped.
	fenced bool
}

// isReplica reports whether the pod's owner replaces it as soon as it is terminating.
func isReplica(pod *corev1.Pod) bool {
	owner := metav1.GetControllerOfNoCopy(pod)
	return owner != nil && (owner.Kind == "ReplicaSet" || owner.Kind == "ReplicationController")
}

// mayRunTwice reports whether the pod can be replaced before it is known to have stopped. That is
// so if its owner guarantees only a minimum number of pods, or if the user allows it.
func mayRunTwice(pod *corev1.Pod) bool {
	return isReplica(pod) || partition.Chosen(pod) == partition.Everywhere && partition.Owner(pod) != nil
}

func hasEnded(pod *corev1.Pod) bool {
	return pod.Status.Phase == corev1.PodFailed || pod.Status.Phase == corev1.PodSucceeded
}

// isOver reports whether the pod has ended or is terminating.
func isOver(pod *corev1.Pod) bool { return pod.DeletionTimestamp != nil || hasEnded(pod) }

// tolerates returns how long the pod may stay on an unreachable node, by the rules of upstream's
// eviction.
func tolerates(pod *corev1.Pod) (d time.Duration, forever bool) {
	lost := []corev1.Taint{{Key: corev1.TaintNodeUnreachable, Effect: corev1.TaintEffectNoExecute}}
	all, by := v1helper.GetMatchingTolerations(klog.Background(), lost, pod.Spec.Tolerations)
	switch {
	case !all:
		return 0, false
	case by[0].TolerationSeconds == nil:
		return 0, true
	}
	return max(0, time.Duration(*by[0].TolerationSeconds)*time.Second), false
}

// lostPods are the pods of a lost node that are still to be dealt with.
type lostPods struct {
	replace []lostPod
	waiting []*corev1.Pod
	// waitingOnce must not run twice, and may still be running.
	waitingOnce []*corev1.Pod
}

// classifyLostPods decides about the pods of a lost node. Pods that upstream evicts are in no list.
func classifyLostPods(pods []*corev1.Pod, j judgement) (lost lostPods) {
	for _, pod := range pods {
		d, forever := tolerates(pod)
		once := j.once.enforced && isOnce(pod)
		if pod.DeletionTimestamp != nil {
			if !once && (isReplica(pod) || !mayRunTwice(pod)) {
				continue
			}
			d = 0 // its owner or its volumes wait until it is gone
		} else if hasEnded(pod) || forever {
			continue
		}
		switch {
		case once && !j.once.lost.IsZero():
			lost.replace = append(lost.replace, lostPod{Pod: pod, due: j.once.lost.Add(d), fenced: true})
		case !j.lost:
		case once:
			lost.waitingOnce = append(lost.waitingOnce, pod)
		case !j.silent.IsZero() && mayRunTwice(pod):
			lost.replace = append(lost.replace, lostPod{Pod: pod, due: j.silent.Add(d)})
		case j.why != "":
			lost.waiting = append(lost.waiting, pod)
		}
	}
	return lost
}

// urgentFirst orders pods so that each owner gets its first pod back before another gets its
// second. running counts an owner's pods on other nodes.
func urgentFirst(pods []lostPod, running func(owner types.UID) int) {
	slices.SortFunc(pods, func(a, b lostPod) int {
		return cmp.Or(cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Name, b.Name))
	})
	next := map[types.UID]int{}
	for i := range pods {
		owner := pods[i].UID
		if ref := partition.Owner(pods[i]); ref != nil {
			owner = ref.UID
		}
		if _, known := next[owner]; !known {
			next[owner] = running(owner)
		}
		pods[i].rank = next[owner]
		next[owner]++
	}
	slices.SortStableFunc(pods, func(a, b lostPod) int { return cmp.Compare(a.rank, b.rank) })
}

// replace queues the deletion of the pods that are due, so that their owners create new ones. It
// returns when the next pod is due, or zero.
func (nc *nodeController) replace(ctx context.Context, now time.Time, pods []lostPod, judged map[string]judgement) (next time.Time) {
	left := 0
	for _, j := range judged {
		if j.verdict == VerdictKeep {
			left++
		}
	}
	nc.limiter.SetLimitAt(now, rate.Limit(replacesPerSecond*max(left, 1)))
	nc.limiter.SetBurstAt(now, replacesBurst*max(left, 1))
	var due []lostPod
	for _, pod := range pods {
		if !now.Before(pod.due) {
			due = append(due, pod)
		} else if next.IsZero() || pod.due.Before(next) {
			next = pod.due
		}
	}
	urgentFirst(due, func(owner types.UID) (running int) {
		for _, pod := range nc.view.podsOf(byOwner, string(owner)) {
			if !isOver(pod) && !judged[pod.Spec.NodeName].lost {
				running++
			}
		}
		return running
	})
	for _, pod := range due {
		nc.replacePod(ctx, pod)
	}
	return next
}

func (nc *nodeController) replacePod(ctx context.Context, pod lostPod) {
	node := pod.Spec.NodeName
	why := "node " + node + " is lost"
	if !pod.fenced && isReplica(pod.Pod) {
		nc.deletePod(ctx, pod.Pod, why)
		return
	}
	what, about := "replace pod", pod.Namespace+"/"+pod.Name
	nc.work.do(ctx, job{
		key: what + " " + about, node: node, version: string(pod.UID), pool: nc.work.pods, limiter: nc.limiter,
		run: func(ctx context.Context) (err error) {
			if pod.fenced {
				// A node that returns after this check writes to the pod before starting it, so
				// either that write or endPod fails.
				err = nc.confirmFenced(ctx, node)
				why += ", and its fence has stopped the pod"
			}
			if err == nil {
				err = nc.endPod(ctx, pod.Pod, "NodeLost", "Its node is lost.")
			}
			return nc.recordReplaced(pod.Pod, why, err)
		},
	})
}

// deletePod queues the deletion of a pod whose owner need not wait until it is gone.
func (nc *nodeController) deletePod(ctx context.Context, pod *corev1.Pod, why string) {
	nc.work.do(ctx, job{
		key: "replace pod " + pod.Namespace + "/" + pod.Name, node: pod.Spec.NodeName, version: string(pod.UID), pool: nc.work.pods, limiter: nc.limiter,
		run: func(ctx context.Context) error {
			err := nc.client.CoreV1().Pods(pod.Namespace).Delete(ctx, pod.Name, metav1.DeleteOptions{Preconditions: &metav1.Preconditions{UID: &pod.UID}})
			return nc.recordReplaced(pod, why, err)
		},
	})
}

func (nc *nodeController) recordReplaced(pod *corev1.Pod, why string, err error) error {
	if err == nil {
		nc.events.Eventf(pod, corev1.EventTypeNormal, "Replaced", "Deleted to be replaced: %s.", why)
	}
	if apierrors.IsNotFound(err) {
		return nil
	}
	return nc.logFailure("replace pod", pod.Namespace+"/"+pod.Name, err)
}
