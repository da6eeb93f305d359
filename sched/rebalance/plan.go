package rebalance

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	podutil "k8s.io/kubernetes/pkg/api/v1/pod"

	"github.com/mootkube/moot/sched/autoscale"
	"github.com/mootkube/moot/sched/partition"
)

// Annotation keeps a pod from being moved, unless its value is "true".
const Annotation = "moot.local/rebalance"

// Cluster is the input of [Plan].
type Cluster struct {
	Members     Members
	Nodes       []*corev1.Node
	Pods        []*corev1.Pod
	ReplicaSets []*appsv1.ReplicaSet
	Volumes     []*corev1.PersistentVolume

	// Last is the previous move, or nil.
	Last *Move
	// Refused has the ReplicaSets whose pods the API would not evict, for example because of a
	// disruption budget.
	Refused map[types.UID]bool
}

// Move is the eviction of a pod.
type Move struct {
	Pod *corev1.Pod
	To  []string  // the scheduler is expected to choose one of these nodes
	Set types.UID // the pod's ReplicaSet
	// crowd counts the pods of Set on the pod's node before the move.
	crowd int
}

// Step is the result of [Plan].
type Step struct {
	// Busy means that the previous move has not ended. The other fields are then empty. So a node
	// on which pods cannot start costs one replica, not one of each workload.
	Busy bool
	// Move is the next move, or nil.
	Move *Move
	// Stay has the pods that need not be considered again. They should lose [partition.MovedFrom].
	Stay []*corev1.Pod
	// Later means that some pods cannot be judged or moved yet.
	Later bool
}

// Scheduler predicts the scheduler's choice; see [autoscale.Simulator.Better].
type Scheduler interface {
	Better(ctx context.Context, nodes []*corev1.Node, pods []*corev1.Pod, pod *corev1.Pod) ([]string, error)
}

// Plan returns what to do next.
func Plan(ctx context.Context, scheduler Scheduler, c *Cluster) (step Step, err error) {
	workloads := c.workloads()
	var misjudged types.UID
	if i := slices.IndexFunc(workloads, func(w workload) bool { return c.Last != nil && w.set.UID == c.Last.Set }); i >= 0 {
		w, last := workloads[i], c.Last.Pod
		if slices.ContainsFunc(w.pods, func(p *corev1.Pod) bool { return p.UID == last.UID }) || !w.complete(c.Members) {
			return Step{Busy: true}, nil
		}
		if w.countOn(last.Spec.NodeName) >= c.Last.crowd {
			misjudged = w.set.UID // the successor came back to the same node, and so would the others
		}
	}
	for _, w := range workloads {
		candidates := slices.DeleteFunc(slices.Clone(w.pods), func(p *corev1.Pod) bool { return !Candidate(p) })
		switch {
		case len(candidates) == 0:
			continue
		case w.set.UID == misjudged:
			return Step{Stay: candidates, Later: true}, nil
		case c.Refused[w.set.UID] || w.rolling || !w.complete(c.Members):
			step.Later = true
			continue
		}
		move, later, err := c.choose(ctx, scheduler, w, candidates)
		if move != nil || err != nil {
			return Step{Move: move}, err
		}
		if later {
			step.Later = true
		} else if c.Members.allSteady() {
			// A pod whose original's node has left stays a candidate, for a machine that joins later.
			step.Stay = append(step.Stay, slices.DeleteFunc(candidates, func(p *corev1.Pod) bool { return !c.Members[p.Annotations[partition.MovedFrom]] })...)
		}
	}
	return step, nil
}

// choose returns a move for one of a workload's candidates. later means that a pod would go to a node
// that is not steady yet.
func (c *Cluster) choose(ctx context.Context, scheduler Scheduler, w workload, candidates []*corev1.Pod) (move *Move, later bool, err error) {
	if len(w.pods) < 2 {
		return nil, false, nil
	}
	slices.SortFunc(candidates, func(a, b *corev1.Pod) int {
		return cmp.Or(cmp.Compare(w.countOn(b.Spec.NodeName), w.countOn(a.Spec.NodeName)), cmp.Compare(a.Name, b.Name))
	})
	tried := map[string]bool{} // replicas on one node get the same answer
	for _, pod := range candidates {
		if tried[pod.Spec.NodeName] || !c.movable(pod) {
			continue
		}
		tried[pod.Spec.NodeName] = true
		to, err := scheduler.Better(ctx, c.Nodes, c.Pods, pod)
		switch {
		case err != nil:
			return nil, false, fmt.Errorf("place pod %s/%s: %w", pod.Namespace, pod.Name, err)
		case slices.ContainsFunc(to, func(node string) bool { return !c.Members[node] }):
			later = true
		case len(to) > 0:
			return &Move{Pod: pod, To: to, Set: w.set.UID, crowd: w.countOn(pod.Spec.NodeName)}, false, nil
		}
	}
	return nil, later, nil
}

// movable reports whether a pod may be evicted, and whether its successor's node can be predicted.
func (c *Cluster) movable(pod *corev1.Pod) bool {
	if value, ok := pod.Annotations[Annotation]; ok && value != "true" {
		return false
	}
	return pod.Annotations[autoscale.AnnotationMovable] != "false" && partition.Of(pod) != partition.Once &&
		pod.Spec.SchedulerName == corev1.DefaultSchedulerName && len(pod.Spec.ResourceClaims) == 0 && !c.usesDisk(pod)
}

// usesDisk reports whether a pod may have files on its node that are meant to outlive it.
func (c *Cluster) usesDisk(pod *corev1.Pod) bool {
	claims := partition.Claims(pod)
	return slices.ContainsFunc(pod.Spec.Volumes, func(v corev1.Volume) bool { return v.HostPath != nil }) ||
		slices.ContainsFunc(c.Volumes, func(v *corev1.PersistentVolume) bool {
			claim := v.Spec.ClaimRef
			return claim != nil && claim.Namespace == pod.Namespace && slices.Contains(claims, claim.Name) && (v.Spec.Local != nil || v.Spec.HostPath != nil)
		})
}

// workload is a ReplicaSet with its pods.
type workload struct {
	set     *appsv1.ReplicaSet
	pods    []*corev1.Pod
	rolling bool // another ReplicaSet of its Deployment has replicas too
}

// workloads returns the ReplicaSets that want replicas, by namespace and name.
func (c *Cluster) workloads() (all []workload) {
	pods := map[types.UID][]*corev1.Pod{}
	for _, pod := range c.Pods {
		// A deleted pod on a node that is away remains until the node returns.
		if !podutil.IsPodTerminal(pod) && (pod.DeletionTimestamp == nil || c.Members[pod.Spec.NodeName]) {
			pods[controllerOf(pod)] = append(pods[controllerOf(pod)], pod)
		}
	}
	active := map[types.UID]int{} // by Deployment
	for _, set := range c.ReplicaSets {
		if owner := controllerOf(set); owner != "" && (*set.Spec.Replicas > 0 || len(pods[set.UID]) > 0) {
			active[owner]++
		}
	}
	for _, set := range c.ReplicaSets {
		if *set.Spec.Replicas > 0 && set.DeletionTimestamp == nil {
			all = append(all, workload{set: set, pods: pods[set.UID], rolling: active[controllerOf(set)] > 1})
		}
	}
	slices.SortFunc(all, func(a, b workload) int {
		return cmp.Or(cmp.Compare(a.set.Namespace, b.set.Namespace), cmp.Compare(a.set.Name, b.set.Name))
	})
	return all
}

// complete reports whether the workload has exactly its replicas, all available on steady nodes.
func (w workload) complete(members Members) bool {
	want := *w.set.Spec.Replicas
	return len(w.pods) == int(want) && w.set.Status.AvailableReplicas == want && !slices.ContainsFunc(w.pods, func(p *corev1.Pod) bool {
		return p.DeletionTimestamp != nil || !podutil.IsPodReady(p) || !members[p.Spec.NodeName] ||
			p.Annotations[partition.Substituted] != "" || p.Annotations[partition.SubstituteFor] != ""
	})
}

func (w workload) countOn(node string) (count int) {
	for _, pod := range w.pods {
		if pod.Spec.NodeName == node {
			count++
		}
	}
	return count
}

func controllerOf(object metav1.Object) types.UID {
	if owner := metav1.GetControllerOfNoCopy(object); owner != nil {
		return owner.UID
	}
	return ""
}
