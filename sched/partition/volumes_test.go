package partition

import (
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
)

func TestKindsOfVolumes(t *testing.T) {
	on := func(key string, values ...string) *corev1.PersistentVolume {
		return &corev1.PersistentVolume{Spec: corev1.PersistentVolumeSpec{NodeAffinity: &corev1.VolumeNodeAffinity{Required: &corev1.NodeSelector{
			NodeSelectorTerms: []corev1.NodeSelectorTerm{{MatchExpressions: []corev1.NodeSelectorRequirement{{Key: key, Operator: corev1.NodeSelectorOpIn, Values: values}}}},
		}}}}
	}
	nas, hostPath := &corev1.PersistentVolume{}, &corev1.PersistentVolume{}
	hostPath.Spec.HostPath = &corev1.HostPathVolumeSource{}
	for _, tt := range []struct {
		name             string
		volume           *corev1.PersistentVolume
		modes            string
		local, exclusive bool
	}{
		{"local path", on(corev1.LabelHostname, "host"), "ReadWriteOnce", true, false},
		{"a driver's own label", on("topology.topolvm.io/node", "n1"), "ReadWriteOnce", true, false},
		{"two hosts", on(corev1.LabelHostname, "n1", "n2"), "ReadWriteOnce", false, true},
		{"zone", on(corev1.LabelTopologyZone, "a"), "ReadWriteOncePod", false, true},
		{"NAS", nas, "ReadWriteOnce", false, true},
		{"shared NAS", nas, "ReadWriteMany", false, false},
		{"read-only NAS", nas, "ReadOnlyMany", false, false},
		{"one writer or many readers", nas, "ReadWriteOnce ReadOnlyMany", false, false},
		{"host path", hostPath, "ReadWriteOnce", false, false},
	} {
		claim := &corev1.PersistentVolumeClaim{}
		for mode := range strings.FieldsSeq(tt.modes) {
			claim.Spec.AccessModes = append(claim.Spec.AccessModes, corev1.PersistentVolumeAccessMode(mode))
		}
		if local, exclusive := IsLocal(tt.volume, "n1"), IsExclusive(claim, tt.volume, "n1"); local != tt.local || exclusive != tt.exclusive {
			t.Errorf("%s: local %t, exclusive %t", tt.name, local, exclusive)
		}
	}
}

func TestExclusiveClaimsSetTheDefault(t *testing.T) {
	for chosen, want := range map[Policy]Policy{"": Once, Everywhere: Everywhere, Pinned: Once} {
		pod := &corev1.Pod{}
		pod.Annotations = map[string]string{ExclusiveAnnotation: "a,b", Inherited: string(chosen)}
		if got, claims := Of(pod), ExclusiveClaims(pod); got != want || (len(claims) == 2) != (want == Once) {
			t.Errorf("chosen %q: policy %s with locks on %v", chosen, got, claims)
		}
	}
}
