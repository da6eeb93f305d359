package sched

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

// volumeOf returns a claim and its volume, as far as they exist.
func (v *view) volumeOf(namespace, name string) (*corev1.PersistentVolumeClaim, *corev1.PersistentVolume) {
	claim, err := v.claims.PersistentVolumeClaims(namespace).Get(name)
	if err != nil {
		return nil, nil
	}
	volume, _ := v.volumes.Get(claim.Spec.VolumeName) // it is not bound
	return claim, volume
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
	// No node matches. Only a host name tells that this is because the node is gone.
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

// startsEmpty reports whether users allow a claim to be given up with its node.
func startsEmpty(claim *corev1.PersistentVolumeClaim, class *storagev1.StorageClass) bool {
	choice, chosen := claim.Annotations[partition.OnNodeLoss]
	if !chosen && class != nil {
		choice = class.Annotations[partition.OnNodeLoss]
	}
	return choice == partition.StartEmpty
}

// isRecreated reports whether the pod's controller makes the claim again, with the next pod.
func isRecreated(claim *corev1.PersistentVolumeClaim, pod *corev1.Pod) bool {
	podOwner, claimOwner := partition.Owner(pod), partition.Owner(claim)
	if podOwner == nil {
		return false
	}
	fromTemplate := podOwner.Kind == "StatefulSet" && strings.HasSuffix(claim.Name, "-"+pod.Name)
	return fromTemplate || claimOwner != nil && claimOwner.UID == podOwner.UID
}

// strandedClaim is a claim that a pod waits for because its volume is on a lost node.
type strandedClaim struct {
	pod   types.UID
	claim string
}

// tendVolumes looks after pods that find no node because their volumes are on lost ones.
func (k *keeper) tendVolumes(ctx context.Context, judged map[string]judgement) {
	before := k.stranded
	k.stranded = map[strandedClaim]bool{}
	for _, pod := range k.view.podsOf(byUnplaced, unplaced) {
		for _, name := range partition.Claims(pod) {
			key := strandedClaim{pod.UID, name}
			switch claim, volume := k.view.volumeOf(pod.Namespace, name); {
			case claim == nil && before[key]:
				// Controllers do not notice that a claim is gone, but that a pod is.
				k.stranded[key] = true
				if k.cfg.Component == nil || k.primary {
					k.deletePod(ctx, pod, "its volume was given up")
				}
			case volume != nil:
				nodes, _ := k.view.nodes.List(labels.Everything()) // a cache has no errors
				if lost := strandedOn(volume, nodes, judged); len(lost) > 0 {
					k.stranded[key] = isRecreated(claim, pod)
					k.tendStranded(ctx, pod, claim, lost, judged)
				}
			}
		}
	}
}

func (k *keeper) tendStranded(ctx context.Context, pod *corev1.Pod, claim *corev1.PersistentVolumeClaim, lost []string, judged map[string]judgement) {
	if claim.DeletionTimestamp != nil {
		return
	}
	class, _ := k.view.classes.Get(volumehelpers.GetPersistentVolumeClaimClass(claim)) // it has none
	mayRun := func(name string) bool { return !isGone(judged, name) && judged[name].once.lost.IsZero() }
	where := strings.Join(lost, ", ")
	if k.primary && startsEmpty(claim, class) && isRecreated(claim, pod) && !slices.ContainsFunc(lost, mayRun) {
		k.giveUpClaim(ctx, pod, claim, where)
		return
	}
	command := fmt.Sprintf("kubectl delete pvc -n %s %s", claim.Namespace, claim.Name)
	if !isRecreated(claim, pod) {
		command += ", then create the claim again"
	}
	k.warn(pod, "VolumeOnLostNode", fmt.Sprintf("The volume of claim %s is on %s, which is lost. The pod waits for that node. "+
		"To give the data up and start with an empty volume, run: %s", claim.Name, where, command))
	k.strandedLines = append(k.strandedLines, fmt.Sprintf("%s/%s waits for its volume on %s; to give the data up: %s", pod.Namespace, pod.Name, where, command))
}

func (k *keeper) giveUpClaim(ctx context.Context, pod *corev1.Pod, claim *corev1.PersistentVolumeClaim, where string) {
	what, about := "give up claim", claim.Namespace+"/"+claim.Name
	k.work.do(ctx, job{
		key: what + " " + about, node: where, version: string(claim.UID) + claim.ResourceVersion, pool: k.work.pods,
		run: func(ctx context.Context) error {
			err := k.cfg.Component.Confirm(ctx)
			if err == nil {
				err = k.client.CoreV1().PersistentVolumeClaims(claim.Namespace).Delete(ctx, claim.Name, metav1.DeleteOptions{
					Preconditions: &metav1.Preconditions{UID: &claim.UID, ResourceVersion: &claim.ResourceVersion},
				})
			}
			if err == nil {
				k.events.Eventf(pod, corev1.EventTypeWarning, "VolumeGivenUp", "Claim %s was deleted because its volume is on %s, which is lost, and %s is %s.",
					claim.Name, where, partition.OnNodeLoss, partition.StartEmpty)
			}
			return k.said(what, about, err)
		},
	})
}
