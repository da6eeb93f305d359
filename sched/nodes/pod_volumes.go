package nodes

import (
	"context"
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	storagev1 "k8s.io/api/storage/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/types"
	volumehelpers "k8s.io/component-helpers/storage/volume"

	"github.com/mootkube/moot/sched/partition"
)

// volumeOf returns a claim and its volume. Either is nil if it does not exist.
func (v *view) volumeOf(namespace, name string) (*corev1.PersistentVolumeClaim, *corev1.PersistentVolume) {
	claim, err := v.claims.PersistentVolumeClaims(namespace).Get(name)
	if err != nil {
		return nil, nil
	}
	volume, _ := v.volumes.Get(claim.Spec.VolumeName) // nil if the claim is not bound
	return claim, volume
}

// localClaims returns the claims of a pod whose volumes are on its node's disk.
func (v *view) localClaims(pod *corev1.Pod) (local []*corev1.PersistentVolumeClaim) {
	for _, name := range partition.Claims(pod) {
		if claim, volume := v.volumeOf(pod.Namespace, name); volume != nil && partition.IsLocal(volume, pod.Spec.NodeName) {
			local = append(local, claim)
		}
	}
	return local
}

// mayAttach reports whether a pod has a volume that may be attached to its node.
func (v *view) mayAttach(pod *corev1.Pod) bool {
	return slices.ContainsFunc(partition.Claims(pod), func(name string) bool {
		_, volume := v.volumeOf(pod.Namespace, name)
		return volume != nil && volume.Spec.Local == nil && volume.Spec.HostPath == nil
	})
}

// strandedOn returns the nodes that can use a volume if all of them are lost or were removed.
func strandedOn(volume *corev1.PersistentVolume, nodes []*corev1.Node, judged map[string]judgement) (lost []string) {
	if volume.Spec.NodeAffinity == nil || volume.Spec.NodeAffinity.Required == nil {
		return nil
	}
	for _, node := range nodes {
		if volumehelpers.CheckNodeAffinity(volume, node.Labels) != nil {
			continue
		}
		if !judged[node.Name].lost {
			return nil
		}
		lost = append(lost, node.Name)
	}
	if len(lost) > 0 {
		return slices.Sorted(slices.Values(lost))
	}
	// No node matches. Only an affinity to a host name shows that the node is gone.
	for _, term := range volume.Spec.NodeAffinity.Required.NodeSelectorTerms {
		for _, e := range term.MatchExpressions {
			if e.Key == corev1.LabelHostname && e.Operator == corev1.NodeSelectorOpIn {
				lost = append(lost, e.Values...)
			}
		}
	}
	if slices.ContainsFunc(lost, func(name string) bool { return !isGone(judged, name) }) {
		return nil
	}
	return lost
}

func isGone(judged map[string]judgement, name string) bool {
	j, member := judged[name]
	return !member || j.verdict == VerdictRemove
}

// startsEmpty reports whether the user allows deleting the claim when its node is lost.
func startsEmpty(claim *corev1.PersistentVolumeClaim, class *storagev1.StorageClass) bool {
	choice, chosen := claim.Annotations[partition.OnNodeLoss]
	if !chosen && class != nil {
		choice = class.Annotations[partition.OnNodeLoss]
	}
	return choice == partition.StartEmpty
}

func (v *view) startsEmpty(claim *corev1.PersistentVolumeClaim) bool {
	class, _ := v.classes.Get(volumehelpers.GetPersistentVolumeClaimClass(claim)) // nil if the claim has no class
	return startsEmpty(claim, class)
}

// isRecreated reports whether the pod's controller recreates the claim with the next pod.
func isRecreated(claim *corev1.PersistentVolumeClaim, pod *corev1.Pod) bool {
	podOwner, claimOwner := partition.Owner(pod), partition.Owner(claim)
	if podOwner == nil {
		return false
	}
	fromTemplate := podOwner.Kind == "StatefulSet" && strings.HasSuffix(claim.Name, "-"+pod.Name)
	return fromTemplate || partition.IsCustom(podOwner) && claimOwner != nil && claimOwner.UID == podOwner.UID
}

// mayGiveUp reports whether a node's volumes can be considered lost for good. A node that is
// stalled, drained or shut down is expected back. An unknown node may be about to join a restored cluster.
func mayGiveUp(j judgement, node *corev1.Node) bool {
	return j.verdict == VerdictRemove || j.verdict == VerdictEvict && !j.planned && !j.once.lost.IsZero() && node != nil && !node.Spec.Unschedulable
}

// mayBeLastCopy reports whether a pod has siblings, none of which could give it its data back.
func mayBeLastCopy(pod *corev1.Pod, siblings []*corev1.Pod, judged map[string]judgement) bool {
	siblings = slices.DeleteFunc(siblings, func(p *corev1.Pod) bool { return p.UID == pod.UID })
	return len(siblings) > 0 && !slices.ContainsFunc(siblings, func(p *corev1.Pod) bool {
		return !isOver(p) && podReady(p).Status == corev1.ConditionTrue && judged[p.Spec.NodeName].verdict == VerdictKeep
	})
}

// strandedClaim is a claim that a pod waits for because its volume is on a lost node.
type strandedClaim struct {
	pod   types.UID
	claim string
}

// reconcileVolumes handles pods whose volumes are on lost nodes: those that stay there, and those
// that cannot be scheduled.
func (nc *reconciler) reconcileVolumes(ctx context.Context, judged map[string]judgement, lost map[string][]lostPod) {
	for node, pods := range lost {
		for _, pod := range pods {
			if j := judged[node]; pod.action != stay || !j.lost || j.verdict == VerdictStall {
				continue
			}
			// Its toleration says how long the pod waits before it may start empty.
			toleration, _ := tolerates(pod.Pod, corev1.TaintNodeUnreachable)
			left := judged[node].silent.Add(toleration).Sub(nc.work.now)
			if left > 0 {
				nc.work.requeueAfter(left)
				continue
			}
			for _, claim := range nc.view.localClaims(pod.Pod) {
				nc.reconcileStrandedClaim(ctx, pod.Pod, claim, []string{node}, judged)
			}
		}
	}
	before := nc.stranded
	nc.stranded = map[strandedClaim]bool{}
	for _, pod := range nc.view.podsOf(byUnplaced, unplaced) {
		for _, name := range partition.Claims(pod) {
			key := strandedClaim{pod.UID, name}
			switch claim, volume := nc.view.volumeOf(pod.Namespace, name); {
			case claim == nil && before[key]:
				// Controllers notice a deleted pod, but not a deleted claim.
				nc.stranded[key] = true
				if nc.cfg.Component == nil || nc.primary {
					nc.deletePod(ctx, pod, "its volume was given up")
				}
			case volume != nil:
				nodes, _ := nc.view.nodes.List(labels.Everything()) // a cache has no errors
				if lost := strandedOn(volume, nodes, judged); len(lost) > 0 {
					nc.stranded[key] = isRecreated(claim, pod)
					nc.reconcileStrandedClaim(ctx, pod, claim, lost, judged)
				}
			}
		}
	}
}

func (nc *reconciler) reconcileStrandedClaim(ctx context.Context, pod *corev1.Pod, claim *corev1.PersistentVolumeClaim, lost []string, judged map[string]judgement) {
	if claim.DeletionTimestamp != nil {
		return
	}
	if nc.givesUp(pod, claim, lost, judged) {
		nc.giveUpClaim(ctx, pod, claim, lost, judged)
		return
	}
	advice := fmt.Sprintf("to give the data up and start with an empty volume, run: kubectl delete pvc -n %s %s", claim.Namespace, claim.Name)
	switch {
	case nc.cfg.Component != nil && !nc.primary:
		advice = "this side is not primary, so that node may still be running"
	case !isRecreated(claim, pod):
		advice += ", then create the claim again"
	}
	why := fmt.Sprintf("waits for the volume of claim %s on the lost node %s; %s", claim.Name, strings.Join(lost, ", "), advice)
	nc.warn(pod, "VolumeOnLostNode", "The pod "+why)
	nc.strandedLines = append(nc.strandedLines, pod.Namespace+"/"+pod.Name+" "+why)
}

// givesUp reports whether a claim may be deleted automatically.
func (nc *reconciler) givesUp(pod *corev1.Pod, claim *corev1.PersistentVolumeClaim, lost []string, judged map[string]judgement) bool {
	pinned := len(partition.PinnedBy(pod)) > 0 // it may still be running
	if !nc.primary || pinned || !nc.view.startsEmpty(claim) || !isRecreated(claim, pod) {
		return false
	}
	for _, name := range lost {
		if node, _ := nc.view.nodes.Get(name); !mayGiveUp(judged[name], node) {
			return false
		}
	}
	return !mayBeLastCopy(pod, nc.view.podsOf(byOwner, string(partition.Owner(pod).UID)), judged)
}

func (nc *reconciler) giveUpClaim(ctx context.Context, pod *corev1.Pod, claim *corev1.PersistentVolumeClaim, lost []string, judged map[string]judgement) {
	what, about := "delete stranded claim", claim.Namespace+"/"+claim.Name
	members := slices.DeleteFunc(slices.Clone(lost), func(name string) bool { return isGone(judged, name) })
	nc.work.do(ctx, job{
		key: what + " " + about, node: lost[0], version: string(claim.UID) + claim.ResourceVersion, pool: nc.work.pods,
		run: func(ctx context.Context) error {
			err := nc.confirmFenced(ctx, members...)
			if err == nil {
				err = nc.client.CoreV1().PersistentVolumeClaims(claim.Namespace).Delete(ctx, claim.Name, metav1.DeleteOptions{
					Preconditions: &metav1.Preconditions{UID: &claim.UID, ResourceVersion: &claim.ResourceVersion},
				})
			}
			if err == nil {
				nc.events.Eventf(pod, corev1.EventTypeWarning, "VolumeGivenUp", "Claim %s was deleted because its volume is on the lost node %s and %s is %s.",
					claim.Name, strings.Join(lost, ", "), partition.OnNodeLoss, partition.StartEmpty)
			}
			return nc.logFailure(what, about, err)
		},
	})
}
