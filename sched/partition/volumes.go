package partition

import (
	"strings"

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
