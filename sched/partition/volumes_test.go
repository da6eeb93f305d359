package partition

import (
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
		mode             corev1.PersistentVolumeAccessMode
		local, exclusive bool
	}{
		{"local path", on(corev1.LabelHostname, "host"), corev1.ReadWriteOnce, true, false},
		{"a driver's own label", on("topology.topolvm.io/node", "n1"), corev1.ReadWriteOnce, true, false},
		{"two hosts", on(corev1.LabelHostname, "n1", "n2"), corev1.ReadWriteOnce, false, true},
		{"zone", on(corev1.LabelTopologyZone, "a"), corev1.ReadWriteOncePod, false, true},
		{"NAS", nas, corev1.ReadWriteOnce, false, true},
		{"shared NAS", nas, corev1.ReadWriteMany, false, false},
		{"read-only NAS", nas, corev1.ReadOnlyMany, false, false},
		{"host path", hostPath, corev1.ReadWriteOnce, false, false},
	} {
		claim := &corev1.PersistentVolumeClaim{Spec: corev1.PersistentVolumeClaimSpec{AccessModes: []corev1.PersistentVolumeAccessMode{tt.mode}}}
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
