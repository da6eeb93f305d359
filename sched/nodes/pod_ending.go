package nodes

import (
	"context"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/mootkube/moot/sched/partition"
)

const (
	// withdrawWithin is how long all nodes take to notice that a pod is not ready.
	withdrawWithin = time.Second
	// mergeWithin limits the wait for members that flap, or never follow this leader directly.
	mergeWithin = time.Minute
)

func isEnding(pod *corev1.Pod) bool { return pod.Annotations[partition.Ending] != "" }

// takenBack returns the ending substitutes among one owner's pods for which it has room again,
// usually because a node is lost once more. They take the place of substitutes that are not ready.
func takenBack(pods []*corev1.Pod, replicas int, judged map[string]judgement) (ending []*corev1.Pod) {
	for _, pod := range pods {
		switch {
		case isOver(pod) || isSubstituted(pod):
		case isEnding(pod) && serves(pod, judged):
			ending = append(ending, pod)
		case !isEnding(pod) && (!isSubstitute(pod) || podReady(pod).Status == corev1.ConditionTrue):
			replicas--
		}
	}
	slices.SortFunc(ending, func(a, b *corev1.Pod) int { return strings.Compare(a.Name, b.Name) })
	return ending[:min(len(ending), max(0, replicas))]
}

// caughtUpAt returns the earliest time at which the members that have returned know the endpoints.
// Their watches start over when they have copied the leader's history.
func caughtUpAt(now time.Time, members []Health, settle time.Duration) (at time.Time) {
	for _, m := range members {
		if m.State != Alive {
			continue
		}
		at = later(at, m.Since.Add(settle))
		if m.Merging && now.Sub(m.Since) < mergeWithin {
			at = later(at, now.Add(settle/2))
		}
	}
	return at
}

// endSubstitutes deletes the substitutes that their owners have given up, once no client is sent to
// them any more. A node that has just returned learns of changes some seconds late, so they keep
// serving for a while. And many programs stop listening at SIGTERM, so they leave their Services first.
func (nc *reconciler) endSubstitutes(ctx context.Context, now time.Time, members []Health, judged map[string]judgement) {
	nc.ending.nextPass()
	nc.withdrawn.nextPass()
	nc.caughtUp = later(nc.caughtUp, caughtUpAt(now, members, nc.cfg.ReturnSettle))
	for _, pod := range nc.view.podsOf(byRole, endingPods) {
		if !judged[pod.Spec.NodeName].isHealthy() {
			continue // another side may depend on it
		}
		nc.work.requeueAfter(withdrawWithin / 2)
		kept, last := false, false
		if set := nc.view.replicaSetOf(pod); set != nil && set.replicas > 0 {
			pods := nc.view.podsOf(byOwner, string(set.UID))
			kept = slices.Contains(takenBack(pods, int(set.replicas), judged), pod)
			last = !slices.ContainsFunc(pods, func(p *corev1.Pod) bool { return !isEnding(p) && serves(p, judged) })
		}
		waited := now.Sub(nc.ending.since(pod.UID, now))
		switch ready := podReady(pod).Status == corev1.ConditionTrue; {
		case kept:
			nc.annotate(ctx, pod, "take back substitute", map[string]*string{partition.Ending: nil}, func() {
				nc.events.Event(pod, corev1.EventTypeNormal, "Kept", "The substitute is needed again, and does not end.")
			})
		case ready && last && waited < nc.cfg.EvictionDelay:
		case ready && now.Before(nc.caughtUp) && waited < mergeWithin:
		case ready:
			nc.patchPod(ctx, pod, "take substitute out of its Services", withdrawPod(pod, now))
		case now.Sub(nc.withdrawn.since(pod.UID, now)) >= withdrawWithin:
			nc.deleteSubstitute(ctx, pod)
		}
	}
}

// withdrawPod returns a patch that makes an ending substitute not ready.
func withdrawPod(pod *corev1.Pod, now time.Time) []byte {
	return patch{Metadata: metaOf(pod), Status: &patchStat{Conditions: []patchCondition{{
		Type: string(corev1.PodReady), Status: string(corev1.ConditionFalse), Reason: new("SubstituteEnds"), LastTransitionTime: &metav1.Time{Time: now},
	}}}}.encode()
}

func (nc *reconciler) deleteSubstitute(ctx context.Context, pod *corev1.Pod) {
	about := pod.Namespace + "/" + pod.Name
	nc.work.do(ctx, job{
		key: "delete substitute " + about, node: pod.Spec.NodeName, version: string(pod.UID), pool: nc.work.pods,
		run: func(ctx context.Context) error {
			err := nc.client.CoreV1().Pods(pod.Namespace).Delete(ctx, pod.Name, metav1.DeleteOptions{Preconditions: &metav1.Preconditions{UID: &pod.UID}})
			return nc.logFailure("delete substitute", about, err)
		},
	})
}
