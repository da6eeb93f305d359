package nodes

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

	"github.com/mootkube/moot/sched/partition"
)

// The rate and burst of pod replacements, per remaining node. With much higher values, the last
// node of a cluster would start all pods at once and finish none.
const (
	replacesPerSecond = 5
	replacesBurst     = 15
)

// lostPod is a pod on a node that is lost or not ready.
type lostPod struct {
	*corev1.Pod
	fate
	// rank is how many pods of the same owner run, or are to be replaced, before
	// this one.
	rank int
}

// lostPods returns the pods of a node that the leader acts on or reports.
func (nc *reconciler) lostPods(r rules, node string, j judgement) (lost []lostPod) {
	for _, pod := range nc.view.podsOf(byNode, node) {
		if f := r.fateOf(pod, nc.view.factsOf(pod), j); f.action != ignore {
			lost = append(lost, lostPod{Pod: pod, fate: f})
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

// replace queues the actions that are due. It returns when the next one is due, or zero.
func (nc *reconciler) replace(ctx context.Context, now time.Time, pods []lostPod, judged map[string]judgement) (next time.Time) {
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
		switch {
		case pod.due.IsZero() || pod.action == awaitNode:
		case !now.Before(pod.due):
			due = append(due, pod)
		case next.IsZero() || pod.due.Before(next):
			next = pod.due
		}
	}
	urgentFirst(due, func(owner types.UID) (running int) {
		for _, pod := range nc.view.podsOf(byOwner, string(owner)) {
			if !isOver(pod) && judged[pod.Spec.NodeName].isHealthy() {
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

func (nc *reconciler) replacePod(ctx context.Context, pod lostPod) {
	node := pod.Spec.NodeName
	why := "node " + node + " is lost"
	switch pod.action {
	case substitute:
		nc.hideOriginal(ctx, pod.Pod)
	case evict:
		nc.deletePod(ctx, pod.Pod, why)
	default:
		nc.work.do(ctx, job{
			key: "replace pod " + pod.Namespace + "/" + pod.Name, node: node, version: string(pod.UID), pool: nc.work.pods, limiter: nc.limiter,
			run: func(ctx context.Context) (err error) {
				if pod.action == replaceOnce {
					// A node that returns after this check writes to the pod before starting it, so
					// either that write or endPod fails.
					err = nc.confirmFenced(ctx, node)
					why += ", and its fence has stopped the pod"
				} else {
					err = nc.confirmPrimary(ctx)
					why += ", and no successor can start while the pod exists"
				}
				if err == nil {
					err = nc.endPod(ctx, pod.Pod, "NodeLost", "Its node is lost.")
				}
				return nc.recordReplaced(pod.Pod, why, err)
			},
		})
	}
}

// deletePod queues the deletion of a pod with its grace period. Only the primary side deletes it.
func (nc *reconciler) deletePod(ctx context.Context, pod *corev1.Pod, why string) {
	nc.work.do(ctx, job{
		key: "delete pod " + pod.Namespace + "/" + pod.Name, node: pod.Spec.NodeName, version: string(pod.UID), pool: nc.work.pods, limiter: nc.limiter,
		run: func(ctx context.Context) error {
			err := nc.confirmPrimary(ctx)
			if err == nil && pod.Spec.NodeName != "" {
				err = nc.markDisrupted(ctx, pod, "", "NodeLost", "Its node is lost.")
			}
			if err == nil {
				err = nc.client.CoreV1().Pods(pod.Namespace).Delete(ctx, pod.Name, metav1.DeleteOptions{Preconditions: &metav1.Preconditions{UID: &pod.UID}})
			}
			return nc.recordReplaced(pod, why, err)
		},
	})
}

func (nc *reconciler) recordReplaced(pod *corev1.Pod, why string, err error) error {
	if err == nil {
		nc.events.Eventf(pod, corev1.EventTypeNormal, "Replaced", "Deleted to be replaced: %s.", why)
	}
	if apierrors.IsNotFound(err) {
		return nil
	}
	return nc.logFailure("replace pod", pod.Namespace+"/"+pod.Name, err)
}
