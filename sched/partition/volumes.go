package partition

import (
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// Annotations that Moot derives from a pod's volumes. Each holds claim names, separated by commas.
const (
	// ExclusiveAnnotation lists the claims that only one node may mount at a time, although others
	// could.
	ExclusiveAnnotation = "moot.local/exclusive-claims"
	// PinnedAnnotation lists the local claims that pin a run-once pod to its node.
	PinnedAnnotation = "moot.local/pinned-by-claims"
)

// ExclusiveClaims returns the claims that a pod's node must lock before the pod starts. Pods on one
// node share the lock. The result is empty unless the pod's policy is [Once].
func ExclusiveClaims(pod metav1.Object) []string {
	if Chosen(pod) == Everywhere {
		return nil
	}
	return claimList(pod, ExclusiveAnnotation)
}

// PinnedBy returns the claims that pin a run-once pod to its node. It is empty if the pod is not
// pinned. A pinned pod needs no run lease, because no other node can replace it.
func PinnedBy(pod metav1.Object) []string { return claimList(pod, PinnedAnnotation) }

func claimList(pod metav1.Object, annotation string) []string {
	return strings.FieldsFunc(pod.GetAnnotations()[annotation], func(r rune) bool { return r == ',' })
}

// IsLocal reports whether a volume is on the disk of one node. Some drivers name that node with a
// label of their own, so it helps to pass the node on which the volume is used.
func IsLocal(volume *corev1.PersistentVolume, node string) bool {
	affinity := volume.Spec.NodeAffinity
	if affinity == nil || affinity.Required == nil || len(affinity.Required.NodeSelectorTerms) != 1 {
		return false
	}
	term := affinity.Required.NodeSelectorTerms[0]
	return slices.ContainsFunc(slices.Concat(term.MatchExpressions, term.MatchFields), func(e corev1.NodeSelectorRequirement) bool {
		return e.Operator == corev1.NodeSelectorOpIn && len(e.Values) == 1 &&
			(e.Key == corev1.LabelHostname || e.Key == metav1.ObjectNameField || node != "" && e.Values[0] == node)
	})
}

// IsExclusive reports whether only one node may mount a claim, although others could. volume is nil
// if the claim is not bound yet. A hostPath volume is a different directory on each node.
func IsExclusive(claim *corev1.PersistentVolumeClaim, volume *corev1.PersistentVolume, node string) bool {
	modes := claim.Spec.AccessModes
	single := slices.Contains(modes, corev1.ReadWriteOnce) || slices.Contains(modes, corev1.ReadWriteOncePod)
	shared := slices.Contains(modes, corev1.ReadWriteMany) || slices.Contains(modes, corev1.ReadOnlyMany) // upstream then attaches it to several nodes
	return single && !shared && (volume == nil || volume.Spec.HostPath == nil && !IsLocal(volume, node))
}

// VolumeLookup returns a claim and its volume. Either is nil if it does not exist.
type VolumeLookup func(namespace, claim string) (*corev1.PersistentVolumeClaim, *corev1.PersistentVolume)

// FindExclusive returns the value of [ExclusiveAnnotation] for a pod with these claims on this
// node. complete is false if a claim is missing or not bound yet; such claims are left out.
func FindExclusive(namespace, node string, claims []string, lookup VolumeLookup) (value string, complete bool) {
	var found []string
	complete = true
	for _, name := range claims {
		if claim, volume := lookup(namespace, name); volume == nil {
			complete = false
		} else if IsExclusive(claim, volume, node) {
			found = append(found, name)
		}
	}
	return JoinClaims(found), complete
}

// JoinClaims returns the value of an annotation that lists claims.
func JoinClaims(names []string) string {
	return strings.Join(slices.Compact(slices.Sorted(slices.Values(names))), ",")
}
