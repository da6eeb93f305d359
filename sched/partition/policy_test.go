package partition

import (
	"context"
	"errors"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// ownedBy returns metadata with an owner given as "API-VERSION KIND". The owner is named after its
// kind.
func ownedBy(owner string, annotations ...string) metav1.ObjectMeta {
	meta := metav1.ObjectMeta{Namespace: "ns"}
	if version, kind, ok := strings.Cut(owner, " "); ok {
		meta.OwnerReferences = []metav1.OwnerReference{{APIVersion: version, Kind: kind, Name: kind}}
	}
	for i := 0; i < len(annotations); i += 2 {
		metav1.SetMetaDataAnnotation(&meta, annotations[i], annotations[i+1])
	}
	return meta
}

func TestOf(t *testing.T) {
	for _, tt := range []struct {
		name   string
		meta   metav1.ObjectMeta
		claims bool
		want   Policy
	}{
		{"bare", ownedBy(""), true, Everywhere},
		{"Deployment", ownedBy("apps/v1 ReplicaSet"), true, Everywhere},
		{"DaemonSet", ownedBy("apps/v1 DaemonSet"), true, Everywhere},
		{"StatefulSet", ownedBy("apps/v1 StatefulSet"), false, Once},
		{"Job", ownedBy("batch/v1 Job"), false, Once},
		{"operator with claims", ownedBy("postgresql.cnpg.io/v1 Cluster"), true, Once},
		{"operator without claims", ownedBy("postgresql.cnpg.io/v1 Cluster"), false, Everywhere},
		{"inherited", ownedBy("apps/v1 ReplicaSet", Inherited, "once"), false, Once},
		{"own before inherited", ownedBy("batch/v1 Job", Annotation, "everywhere", Inherited, "once"), false, Everywhere},
		{"invalid, from an older version", ownedBy("batch/v1 Job", Annotation, "twice"), false, Once},
		{"static", ownedBy("v1 Node", corev1.MirrorPodAnnotationKey, "x", Inherited, "once"), false, Everywhere},
	} {
		pod := &corev1.Pod{ObjectMeta: tt.meta}
		if tt.claims {
			pod.Spec.Volumes = []corev1.Volume{{VolumeSource: corev1.VolumeSource{PersistentVolumeClaim: &corev1.PersistentVolumeClaimVolumeSource{}}}}
		}
		if got := Of(pod); got != tt.want {
			t.Errorf("%s: %s, want %s", tt.name, got, tt.want)
		}
	}
}

func TestInherit(t *testing.T) {
	type byKind = map[string]metav1.ObjectMeta
	once, everywhere := ownedBy("", Annotation, "once"), ownedBy("", Annotation, "everywhere")
	for _, tt := range []struct {
		name, owner string
		objects     byKind
		want        Policy
	}{
		{"nothing chosen", "apps/v1 StatefulSet", byKind{"StatefulSet": {}, "Namespace": {}}, ""},
		{"namespace", "", byKind{"Namespace": once}, Once},
		{"workload before namespace", "apps/v1 StatefulSet", byKind{"StatefulSet": everywhere, "Namespace": once}, Everywhere},
		{"owner is gone", "batch/v1 Job", byKind{"Namespace": once}, Once},
		{"Deployment", "apps/v1 ReplicaSet", byKind{"ReplicaSet": ownedBy("apps/v1 Deployment"), "Deployment": once}, Once},
		{"removed from a Deployment", "apps/v1 ReplicaSet", byKind{"ReplicaSet": ownedBy("apps/v1 Deployment", Annotation, "once"), "Deployment": {}}, ""},
		{"Job before CronJob", "batch/v1 Job", byKind{"Job": ownedBy("batch/v1 CronJob", Annotation, "everywhere"), "CronJob": once}, Everywhere},
		{"custom resource", "apps/v1 StatefulSet", byKind{"StatefulSet": ownedBy("example.org/v1 Shop"), "Shop": everywhere}, Everywhere},
		{"circle", "example.org/v1 Shop", byKind{"Shop": ownedBy("example.org/v1 Shop"), "Namespace": once}, Once},
		{"owner cannot be read", "example.org/v1 Broken", byKind{"Namespace": once}, Once},
	} {
		got, err := Inherit(t.Context(), new(ownedBy(tt.owner)), func(_ context.Context, _ string, ref metav1.OwnerReference) (metav1.Object, error) {
			if meta, ok := tt.objects[ref.Kind]; ok {
				return &meta, nil
			}
			if ref.Kind == "Broken" {
				return nil, errors.New("its webhook is down")
			}
			return nil, nil
		})
		if got != tt.want || (err != nil) != strings.HasSuffix(tt.owner, "Broken") {
			t.Errorf("%s: %q, %v; want %q", tt.name, got, err, tt.want)
		}
	}
}
