package admit

import (
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/validation/field"
	"k8s.io/apiserver/pkg/admission"
	"k8s.io/kubernetes/pkg/apis/apps"
	"k8s.io/kubernetes/pkg/apis/batch"
	"k8s.io/kubernetes/pkg/apis/core"

	"github.com/mootkube/moot/sched/partition"
)

// checkAnnotations rejects invalid annotations. It allows an invalid value that the object already
// has, because an older version may have stored it.
func checkAnnotations(a admission.Attributes) error {
	invalid := invalidAnnotations(a.GetObject())
	if len(invalid) == 0 {
		return nil
	}
	for _, old := range invalidAnnotations(a.GetOldObject()) {
		invalid = invalid.Filter(func(err error) bool { return err.Error() == old.Error() })
	}
	if len(invalid) == 0 {
		return nil
	}
	return apierrors.NewInvalid(a.GetKind().GroupKind(), a.GetName(), invalid)
}

// invalidAnnotations checks the metadata of an object and of its templates.
func invalidAnnotations(object runtime.Object) (invalid field.ErrorList) {
	check := func(path *field.Path, annotations map[string]string) {
		invalid = append(invalid, partition.Validate(annotations, path.Child("metadata", "annotations"))...)
	}
	if o, ok := object.(metav1.Object); ok {
		check(nil, o.GetAnnotations())
	}
	spec := field.NewPath("spec")
	template := spec.Child("template")
	switch o := object.(type) {
	case *apps.Deployment:
		check(template, o.Spec.Template.Annotations)
	case *apps.ReplicaSet:
		check(template, o.Spec.Template.Annotations)
	case *apps.DaemonSet:
		check(template, o.Spec.Template.Annotations)
	case *apps.StatefulSet:
		check(template, o.Spec.Template.Annotations)
		for i := range o.Spec.VolumeClaimTemplates {
			check(spec.Child("volumeClaimTemplates").Index(i), o.Spec.VolumeClaimTemplates[i].Annotations)
		}
	case *batch.Job:
		check(template, o.Spec.Template.Annotations)
	case *batch.CronJob:
		check(spec.Child("jobTemplate"), o.Spec.JobTemplate.Annotations)
		check(spec.Child("jobTemplate", "spec", "template"), o.Spec.JobTemplate.Spec.Template.Annotations)
	case *core.ReplicationController:
		if o.Spec.Template != nil {
			check(template, o.Spec.Template.Annotations)
		}
	}
	return invalid
}
