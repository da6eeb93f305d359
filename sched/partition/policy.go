// Package partition decides whether a pod may run on both sides of a network partition.
//
// The policy comes from the pod, its workload, its namespace, its volumes or the default for its
// kind of workload, in this order. What other objects say is stored in annotations on the pod, so
// [Of] needs only the pod. Only [Owners] calls the API.
package partition

import (
	"cmp"
	"maps"
	"slices"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/util/validation/field"
)

// Policy is a partition policy. It is empty if none was chosen.
type Policy string

// The policies.
const (
	Once       Policy = "once"       // only in the primary component
	Everywhere Policy = "everywhere" // on each side
	// Pinned is Once, and asks to pin the pod if all its claims are local. [Of] never returns it.
	Pinned Policy = "pinned"
)

const (
	// Annotation chooses the policy of a pod, a workload, a namespace or a Lease.
	Annotation = "moot.local/partition-policy"
	// Inherited is the annotation in which the API server stores the policy of a pod's workload or
	// namespace.
	Inherited = "moot.local/inherited-partition-policy"

	// OnNodeLoss is an annotation on a claim or a StorageClass. It says what happens to a volume
	// that only a lost node can use: Wait or StartEmpty.
	OnNodeLoss = "moot.local/on-node-loss"
	Wait       = "wait"
	StartEmpty = "start-empty"
)

// Validate checks the annotations that users set.
func Validate(annotations map[string]string, path *field.Path) (invalid field.ErrorList) {
	check := func(key string, valid ...string) {
		if value, ok := annotations[key]; ok && !slices.Contains(valid, value) {
			invalid = append(invalid, field.NotSupported(path.Key(key), value, valid))
		}
	}
	check(Annotation, string(Once), string(Everywhere), string(Pinned))
	check(OnNodeLoss, Wait, StartEmpty)
	return invalid
}

// Parse returns the empty Policy for an invalid value. Only an older version can have stored one.
func Parse(value string) Policy {
	if p := Policy(value); p == Once || p == Everywhere || p == Pinned {
		return p
	}
	return ""
}

// Annotated returns the policy in an object's own annotation.
func Annotated(object metav1.Object) Policy { return Parse(object.GetAnnotations()[Annotation]) }

// Chosen returns the policy that a user chose for a pod.
func Chosen(pod metav1.Object) Policy {
	return cmp.Or(Annotated(pod), Parse(pod.GetAnnotations()[Inherited]))
}

// Of returns the policy of a pod.
func Of(pod *corev1.Pod) Policy { return OfMeta(pod, len(Claims(pod)) > 0) }

// Claims returns the names of a pod's PersistentVolumeClaims.
func Claims(pod *corev1.Pod) (names []string) {
	for _, v := range pod.Spec.Volumes {
		if v.PersistentVolumeClaim != nil {
			names = append(names, v.PersistentVolumeClaim.ClaimName)
		}
	}
	return names
}

// OfMeta is [Of] for a pod of any Go type.
func OfMeta(pod metav1.Object, hasClaims bool) Policy {
	if _, static := pod.GetAnnotations()[corev1.MirrorPodAnnotationKey]; static {
		return Everywhere
	}
	chosen := Chosen(pod)
	if chosen == Everywhere {
		return Everywhere
	}
	if chosen != "" || len(ExclusiveClaims(pod)) > 0 {
		return Once
	}
	owner := Owner(pod)
	if owner == nil {
		return Everywhere
	}
	if owner.Kind == "StatefulSet" || owner.Kind == "Job" || IsCustom(owner) && hasClaims {
		return Once
	}
	return Everywhere
}

// IsOnceForOlderNodes reports whether a node also fences a pod if its version knows neither
// exclusive claims nor the policy [Pinned].
func IsOnceForOlderNodes(pod *corev1.Pod) bool {
	known := metav1.ObjectMeta{OwnerReferences: pod.OwnerReferences, Annotations: maps.Clone(pod.Annotations)}
	maps.DeleteFunc(known.Annotations, func(key, value string) bool { return key == ExclusiveAnnotation || value == string(Pinned) })
	return OfMeta(&known, len(Claims(pod)) > 0) == Once
}

// IsCustom reports whether an owner is a custom resource rather than a built-in workload.
func IsCustom(owner *metav1.OwnerReference) bool {
	return !slices.Contains([]string{"", "apps", "batch"}, schema.FromAPIVersionAndKind(owner.APIVersion, owner.Kind).Group)
}

// Owner returns an object's controller or, as not all operators mark one, its first owner.
func Owner(object metav1.Object) *metav1.OwnerReference {
	if owners := object.GetOwnerReferences(); len(owners) > 0 {
		return cmp.Or(metav1.GetControllerOfNoCopy(object), &owners[0])
	}
	return nil
}
