package nodes

import (
	"context"
	"slices"
	"strings"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/tools/cache"

	"github.com/mootkube/moot/sched/partition"
)

func isSubstituted(pod *corev1.Pod) bool { return pod.Annotations[partition.Substituted] != "" }

func isSubstitute(pod *corev1.Pod) bool { return pod.Annotations[partition.SubstituteFor] != "" }

// roleOf returns the pod's key in the index byRole.
func roleOf(pod *corev1.Pod) []string {
	switch {
	case isOver(pod):
		return nil
	case isEnding(pod):
		return []string{endingPods}
	case isSubstituted(pod):
		return []string{originals}
	case isSubstitute(pod):
		return []string{substitutes}
	}
	return nil
}

// replicaSet is what the view keeps of a ReplicaSet or a ReplicationController.
type replicaSet struct {
	metav1.ObjectMeta
	replicaFacts
}

type replicaFacts struct {
	replicas  int32
	bound     bool // its template names a node
	overQuota bool // a ResourceQuota refused its last pod
}

// quotaExceeded is part of the error of upstream's quota admission.
const quotaExceeded = "exceeded quota"

func stripReplicaSet(set *appsv1.ReplicaSet) *replicaSet {
	return &replicaSet{stripMeta(set), replicaFacts{
		replicas: *set.Spec.Replicas, bound: set.Spec.Template.Spec.NodeName != "",
		overQuota: slices.ContainsFunc(set.Status.Conditions, func(c appsv1.ReplicaSetCondition) bool { return strings.Contains(c.Message, quotaExceeded) }),
	}}
}

func stripReplicationController(set *corev1.ReplicationController) *replicaSet {
	return &replicaSet{stripMeta(set), replicaFacts{
		replicas: *set.Spec.Replicas, bound: set.Spec.Template != nil && set.Spec.Template.Spec.NodeName != "",
		overQuota: slices.ContainsFunc(set.Status.Conditions, func(c corev1.ReplicationControllerCondition) bool { return strings.Contains(c.Message, quotaExceeded) }),
	}}
}

// replicaSetOf returns the ReplicaSet or ReplicationController that owns a pod, or nil.
func (v *view) replicaSetOf(pod *corev1.Pod) *replicaSet {
	if !isReplica(pod) {
		return nil
	}
	owner := partition.Owner(pod)
	obj, _, _ := v.owners[owner.Kind].GetByKey(cache.NewObjectName(pod.Namespace, owner.Name).String()) // this store has no errors
	if set, ok := obj.(*replicaSet); ok && set.UID == owner.UID {
		return set
	}
	return nil
}

func (v *view) factsOf(pod *corev1.Pod) podFacts {
	local := v.localClaims(pod)
	facts := podFacts{
		local:     len(local) > 0,
		abandoned: slices.ContainsFunc(local, func(c *corev1.PersistentVolumeClaim) bool { return c.DeletionTimestamp != nil }),
	}
	if set := v.replicaSetOf(pod); set != nil {
		// A Deployment with the strategy Recreate scales the old set to zero, and waits for its pods.
		hasEnding := func() bool { return slices.ContainsFunc(v.podsOf(byOwner, string(set.UID)), isEnding) } // it is taken back instead
		facts.bound, facts.blocks = set.bound, set.replicas == 0 || set.overQuota && !hasEnding()
		facts.blocks = facts.blocks || isSubstituted(pod) && slices.ContainsFunc(v.podsOf(byOwner, string(set.UID)), isKeptOutOfZone)
	}
	return facts
}

// isKeptOutOfZone reports whether a pod cannot be scheduled because of anti-affinity that reaches
// beyond one node.
func isKeptOutOfZone(pod *corev1.Pod) bool {
	affinity := pod.Spec.Affinity
	return pod.Spec.NodeName == "" && affinity != nil && affinity.PodAntiAffinity != nil &&
		strings.Contains(podCondition(pod, corev1.PodScheduled).Message, "anti-affinity") &&
		slices.ContainsFunc(affinity.PodAntiAffinity.RequiredDuringSchedulingIgnoredDuringExecution, func(term corev1.PodAffinityTerm) bool {
			return term.TopologyKey != corev1.LabelHostname
		})
}

// substitutesOf returns the live substitutes that have the same owner as an original.
func (v *view) substitutesOf(original *corev1.Pod) []*corev1.Pod {
	owner := partition.Owner(original)
	if owner == nil {
		return nil
	}
	return slices.DeleteFunc(v.podsOf(byOwner, string(owner.UID)), func(pod *corev1.Pod) bool { return isOver(pod) || !isSubstitute(pod) })
}

// hideOriginal queues the annotation that makes the pod's owner start a substitute. The annotation
// is in the store, so that it also holds for the next leader and for the other side after a merge.
func (nc *reconciler) hideOriginal(ctx context.Context, pod *corev1.Pod) {
	node := pod.Spec.NodeName
	nc.annotate(ctx, pod, "substitute pod", map[string]*string{partition.Substituted: &node}, func() {
		nc.events.Eventf(pod, corev1.EventTypeNormal, "Substituted", "A substitute starts, because node %s is lost, not ready or shutting down. This pod is left alone.", node)
	})
}

// reconcileSubstitutes shows originals to their owners again, which then delete the substitutes. It
// turns substitutes whose originals are gone into ordinary replicas.
func (nc *reconciler) reconcileSubstitutes(ctx context.Context, now time.Time, judged map[string]judgement) {
	nc.returned.nextPass()
	for _, pod := range nc.view.podsOf(byRole, originals) {
		if j := judged[pod.Spec.NodeName]; j.verdict != VerdictKeep || !j.isHealthy() {
			continue
		}
		if left := nc.staysHiddenFor(pod, judged) - now.Sub(nc.returned.since(pod.UID, now)); left > 0 {
			nc.work.requeueAfter(left)
			continue
		}
		nc.annotate(ctx, pod, "end substitution of pod", map[string]*string{partition.Substituted: nil}, func() {
			nc.events.Eventf(pod, corev1.EventTypeNormal, "Returned", "Node %s is back, and the pod counts as a replica again.", pod.Spec.NodeName)
		})
	}
	done := map[types.UID]bool{}
	for _, pod := range nc.view.podsOf(byRole, substitutes) {
		orphans := []*corev1.Pod{pod}
		if set := nc.view.replicaSetOf(pod); set != nil {
			if done[set.UID] {
				continue
			}
			done[set.UID], orphans = true, withoutOriginal(nc.view.podsOf(byOwner, string(set.UID)), int(set.replicas))
		} else if isReplica(pod) {
			continue // the view does not have its owner yet
		}
		for _, pod := range orphans {
			from := pod.Annotations[partition.SubstituteFor]
			nc.annotate(ctx, pod, "keep substitute", map[string]*string{partition.SubstituteFor: nil, partition.MovedFrom: &from}, func() {})
		}
	}
}

// staysHiddenFor returns how long an original stays hidden after its node has returned.
func (nc *reconciler) staysHiddenFor(original *corev1.Pod, judged map[string]judgement) time.Duration {
	substitutes := nc.view.substitutesOf(original)
	mayRun := func(pod *corev1.Pod) bool {
		return podCondition(pod, corev1.PodScheduled).Status != corev1.ConditionFalse
	}
	switch {
	case len(substitutes) > 0 && !slices.ContainsFunc(substitutes, mayRun):
		return 0
	case podReady(original).Status != corev1.ConditionTrue:
		return nc.cfg.ReturnGrace // its owner would delete it instead of a substitute
	case slices.ContainsFunc(substitutes, func(pod *corev1.Pod) bool { return serves(pod, judged) }):
		return nc.cfg.ReturnSettle // a flapping node must not cost the substitutes
	}
	return 0
}

// withoutOriginal returns those substitutes among one owner's pods that outnumber the originals.
// It returns none while the owner has surplus pods, because it is about to delete substitutes.
func withoutOriginal(pods []*corev1.Pod, replicas int) []*corev1.Pod {
	pods = slices.DeleteFunc(pods, func(pod *corev1.Pod) bool { return isOver(pod) || isEnding(pod) })
	all := len(pods)
	pods = slices.DeleteFunc(pods, isSubstituted)
	if len(pods) > replicas {
		return nil
	}
	hidden := all - len(pods)
	pods = slices.DeleteFunc(pods, func(pod *corev1.Pod) bool { return !isSubstitute(pod) })
	slices.SortFunc(pods, func(a, b *corev1.Pod) int { return strings.Compare(a.Name, b.Name) })
	return pods[min(hidden, len(pods)):]
}

// annotate queues a change of a pod's annotations, and calls done when it has succeeded. It patches
// the status subresource, because few webhooks intercept it.
func (nc *reconciler) annotate(ctx context.Context, pod *corev1.Pod, what string, annotations map[string]*string, done func()) {
	about := pod.Namespace + "/" + pod.Name
	nc.work.do(ctx, job{
		key: what + " " + about, node: pod.Spec.NodeName, version: string(pod.UID) + pod.ResourceVersion, pool: nc.work.pods, limiter: nc.limiter,
		run: func(ctx context.Context) error {
			_, err := nc.client.CoreV1().Pods(pod.Namespace).Patch(ctx, pod.Name, types.MergePatchType, annotatePod(pod, annotations), metav1.PatchOptions{}, "status")
			if err == nil {
				done()
			}
			return nc.logFailure(what, about, err)
		},
	})
}
