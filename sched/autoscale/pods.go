package autoscale

import (
	"cmp"
	"context"
	"slices"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	policyv1 "k8s.io/api/policy/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/component-helpers/storage/volume"
	"k8s.io/klog/v2"
	"k8s.io/kubernetes/pkg/controller/daemon"
)

// AnnotationMovable of a pod says whether its node may be removed. cluster-autoscaler uses the same
// annotation.
const AnnotationMovable = "cluster-autoscaler.kubernetes.io/safe-to-evict"

func finished(pod *corev1.Pod) bool {
	return pod.Status.Phase == corev1.PodSucceeded || pod.Status.Phase == corev1.PodFailed
}

// bound reports whether a pod lives and dies with its node.
func bound(pod *corev1.Pod) bool {
	owner := metav1.GetControllerOf(pod)
	return pod.Annotations[corev1.MirrorPodAnnotationKey] != "" || owner != nil && owner.Kind == "DaemonSet"
}

// Waiting reports whether the scheduler has found no node for a pod.
func Waiting(pod *corev1.Pod) bool {
	return pod.Spec.NodeName == "" && pod.DeletionTimestamp == nil && !finished(pod) && !bound(pod) &&
		pod.Status.NominatedNodeName == "" && // otherwise preemption makes room for it
		len(pod.Spec.ResourceClaims) == 0 && // see [NewSimulator]
		slices.ContainsFunc(pod.Status.Conditions, func(c corev1.PodCondition) bool {
			return c.Type == corev1.PodScheduled && c.Status == corev1.ConditionFalse && c.Reason == corev1.PodReasonUnschedulable
		})
}

// waiting lists the pods without a node, the oldest first.
func (c *Cluster) waiting() []*corev1.Pod {
	var out []*corev1.Pod
	for _, pod := range c.Pods {
		if Waiting(pod) {
			out = append(out, pod)
		}
	}
	slices.SortFunc(out, func(a, b *corev1.Pod) int {
		return cmp.Or(a.CreationTimestamp.Compare(b.CreationTimestamp.Time), cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Name, b.Name))
	})
	return out
}

// Moves lists the pods that have to leave a node before it is removed.
func Moves(pods []*corev1.Pod, node string) []*corev1.Pod {
	var out []*corev1.Pod
	for _, pod := range pods {
		if pod.Spec.NodeName == node && !finished(pod) && !bound(pod) {
			out = append(out, pod)
		}
	}
	return out
}

// Loss returns the name of a pod or volume that would be lost with a node, or "". A pod is lost if
// it has no controller, stores files on the node or is annotated as not movable. A volume is lost
// if it is on the node's disk, even if no pod uses it.
func (c *Cluster) Loss(node *corev1.Node) string {
	for _, pod := range Moves(c.Pods, node.Name) {
		allowed := pod.Annotations[AnnotationMovable]
		if pod.DeletionTimestamp == nil && allowed != "true" &&
			(allowed == "false" || metav1.GetControllerOf(pod) == nil || slices.ContainsFunc(pod.Spec.Volumes, onDisk)) {
			return "pod " + pod.Namespace + "/" + pod.Name
		}
	}
	for _, v := range c.Volumes {
		if v.Spec.ClaimRef != nil && (v.Spec.Local != nil || v.Spec.HostPath != nil) && v.Spec.NodeAffinity != nil &&
			volume.CheckNodeAffinity(v, node.Labels) == nil {
			return "volume " + v.Name
		}
	}
	return ""
}

// blockedByBudget reports whether a disruption budget forbids evicting the pod now.
func (c *Cluster) blockedByBudget(pod *corev1.Pod) bool {
	return pod.DeletionTimestamp == nil && slices.ContainsFunc(c.Budgets, func(b *policyv1.PodDisruptionBudget) bool {
		return b.Namespace == pod.Namespace && b.Status.DisruptionsAllowed < 1 && covers(b, pod)
	})
}

func onDisk(v corev1.Volume) bool {
	return v.HostPath != nil || v.EmptyDir != nil && v.EmptyDir.Medium != corev1.StorageMediumMemory
}

func covers(budget *policyv1.PodDisruptionBudget, pod *corev1.Pod) bool {
	selector, err := metav1.LabelSelectorAsSelector(budget.Spec.Selector)
	return err == nil && selector.Matches(labels.Set(pod.Labels))
}

// daemons are the pods that DaemonSets will have on nodes that do not exist yet.
func daemons(ctx context.Context, sets []*appsv1.DaemonSet, nodes []*corev1.Node) []*corev1.Pod {
	var out []*corev1.Pod
	for _, node := range nodes {
		for _, set := range sets {
			if runs, _ := daemon.NodeShouldRunDaemonPod(klog.FromContext(ctx), node, set); runs {
				pod := daemon.NewPod(set, node.Name)
				pod.Name, pod.UID = set.Name+" on "+node.Name, set.UID+types.UID(" on "+node.Name)
				out = append(out, pod)
			}
		}
	}
	return out
}
