package harm

import (
	"cmp"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"

	"github.com/mootkube/moot/testbed"
)

// kind is what creates a workload's pods.
type kind int

const (
	kindDeployment kind = iota
	kindStatefulSet
	kindJob
	kindDaemonSet
	kindPod
)

// volume is where a workload's ReadWriteOnce claim is stored. A network volume is named after its
// driver in testbed/csi.
type volume string

const (
	localVolume    volume = "local"
	nasVolume      volume = "nas.moot.example"
	attachedVolume volume = "shared.moot.example"
)

func (v volume) onNetwork() bool { return v == nasVolume || v == attachedVolume }

// workload is an instance of the web app with a Service. None has a setting that is specific to
// Moot.
type workload struct {
	name   string
	kind   kind
	on     []Role // the node of each pod before the fault; empty for one pod on the follower
	volume volume
	bound  bool // has a nodeName
	held   bool // its clients also keep connections open
	args   []string
}

// Workloads that the expectations name.
const (
	quick = "quick"
	slow  = "slow"
)

// workloads returns what runs in every cell.
func workloads(nodes int) []workload {
	all := []workload{
		{name: quick},
		{name: slow, on: []Role{Follower, Leader}, held: true, args: []string{"--start-after=8s"}},
		{name: "local", volume: localVolume},
		{name: "database", kind: kindStatefulSet, volume: localVolume, held: true},
		{name: "replicated", kind: kindStatefulSet, on: []Role{Follower, Leader, Follower}},
		{name: "job", kind: kindJob, args: []string{"--stop-status=143"}},
		{name: "bare", kind: kindPod},
		{name: "daemon", kind: kindDaemonSet, on: roles(nodes)},
		{name: "nas", volume: nasVolume},
		{name: "attached", volume: attachedVolume},
		{name: "bound", bound: true},
	}
	for i := range all {
		if all[i].on == nil {
			all[i].on = []Role{Follower}
		}
	}
	return all
}

// leased reports whether Moot runs the pods only under a lease: they must not run twice, and they
// are not pinned.
func (w workload) leased() bool {
	return w.volume.onNetwork() || w.volume == "" && (w.kind == kindStatefulSet || w.kind == kindJob)
}

// substitutable reports whether Moot starts substitutes for the pods.
func (w workload) substitutable() bool { return w.kind == kindDeployment && w.volume == "" && !w.bound }

// podsOn counts the pods on the nodes that match.
func (w workload) podsOn(match func(Role) bool) int {
	return len(w.on) - len(slices.DeleteFunc(slices.Clone(w.on), match))
}

const (
	appLabel = "app"
	appPort  = 8080
	// writersLog is the file on a network volume to which its pods append heartbeats.
	writersLog = "writers"
)

func (w workload) labels() map[string]string { return map[string]string{appLabel: w.name} }

func (w workload) service() *corev1.Service {
	return &corev1.Service{
		ObjectMeta: metav1.ObjectMeta{Name: w.name},
		Spec:       corev1.ServiceSpec{Selector: w.labels(), Ports: []corev1.ServicePort{{Port: 80, TargetPort: intstr.FromInt32(appPort)}}},
	}
}

// template returns the workload's pod. Preferences place it, so that it is free to move.
func (w workload) template(nodes map[Role]string) corev1.PodTemplateSpec {
	app := corev1.Container{
		Name: "web", Image: testbed.DemoImage, Args: append([]string{"serve"}, w.args...),
		Env: []corev1.EnvVar{
			fieldEnv("POD", "metadata.name"), fieldEnv("POD_UID", "metadata.uid"), fieldEnv("NODE", "spec.nodeName"),
			{Name: "GOMAXPROCS", Value: "1"}, // fewer threads to wake on a small host
		},
		ReadinessProbe: &corev1.Probe{
			PeriodSeconds: 1,
			ProbeHandler:  corev1.ProbeHandler{HTTPGet: &corev1.HTTPGetAction{Path: "/readyz", Port: intstr.FromInt32(appPort)}},
		},
		Resources: corev1.ResourceRequirements{Requests: corev1.ResourceList{
			corev1.ResourceCPU: resource.MustParse("10m"), corev1.ResourceMemory: resource.MustParse("16Mi"),
		}},
	}
	var spec corev1.PodSpec
	if w.volume != "" {
		app.VolumeMounts = []corev1.VolumeMount{{Name: "data", MountPath: "/data"}}
		spec.Volumes = []corev1.Volume{{Name: "data", VolumeSource: corev1.VolumeSource{
			PersistentVolumeClaim: &corev1.PersistentVolumeClaimVolumeSource{ClaimName: w.name},
		}}}
	}
	if w.volume.onNetwork() {
		app.Args = append(app.Args, "--identity=/data/"+writersLog)
	}
	spec.Containers = []corev1.Container{app}
	if w.kind == kindJob {
		spec.RestartPolicy = corev1.RestartPolicyNever
	}
	switch {
	case w.bound:
		spec.NodeName = nodes[Follower]
	case w.kind == kindDaemonSet:
	case len(w.on) == 1:
		spec.Affinity = prefer(preference(100, nodes[Follower]))
	default:
		// With this skew, spreading outweighs the difference between the two preferences, but not
		// the difference to the empty node.
		spec.Affinity = prefer(preference(100, nodes[Follower]), preference(85, nodes[Leader]))
		spec.TopologySpreadConstraints = []corev1.TopologySpreadConstraint{{
			MaxSkew: 4, TopologyKey: corev1.LabelHostname, WhenUnsatisfiable: corev1.ScheduleAnyway,
			LabelSelector: &metav1.LabelSelector{MatchLabels: w.labels()},
		}}
	}
	return corev1.PodTemplateSpec{ObjectMeta: metav1.ObjectMeta{Labels: w.labels()}, Spec: spec}
}

func fieldEnv(name, field string) corev1.EnvVar {
	return corev1.EnvVar{Name: name, ValueFrom: &corev1.EnvVarSource{FieldRef: &corev1.ObjectFieldSelector{FieldPath: field}}}
}

func prefer(terms ...corev1.PreferredSchedulingTerm) *corev1.Affinity {
	return &corev1.Affinity{NodeAffinity: &corev1.NodeAffinity{PreferredDuringSchedulingIgnoredDuringExecution: terms}}
}

func preference(weight int32, node string) corev1.PreferredSchedulingTerm {
	return corev1.PreferredSchedulingTerm{Weight: weight, Preference: onNode(node)}
}

func onNode(node string) corev1.NodeSelectorTerm {
	return corev1.NodeSelectorTerm{MatchExpressions: []corev1.NodeSelectorRequirement{{
		Key: corev1.LabelHostname, Operator: corev1.NodeSelectorOpIn, Values: []string{node},
	}}}
}

func volumeSize() corev1.ResourceList {
	return corev1.ResourceList{corev1.ResourceStorage: resource.MustParse("1Gi")}
}

func (w workload) volumeName(namespace string) string { return namespace + "-" + w.name }

// storage returns the workload's claim, and its volume unless the class localClass provisions it.
func (w workload) storage(namespace, node, localClass string) (*corev1.PersistentVolumeClaim, *corev1.PersistentVolume) {
	modes := []corev1.PersistentVolumeAccessMode{corev1.ReadWriteOnce}
	class := "static"
	if w.volume == localVolume {
		class = cmp.Or(localClass, class)
	}
	claim := &corev1.PersistentVolumeClaim{
		ObjectMeta: metav1.ObjectMeta{Name: w.name},
		Spec: corev1.PersistentVolumeClaimSpec{
			AccessModes: modes, StorageClassName: &class, Resources: corev1.VolumeResourceRequirements{Requests: volumeSize()},
		},
	}
	if class == localClass {
		return claim, nil
	}
	name := w.volumeName(namespace)
	pv := &corev1.PersistentVolume{
		ObjectMeta: metav1.ObjectMeta{Name: name},
		Spec: corev1.PersistentVolumeSpec{
			Capacity: volumeSize(), AccessModes: modes, StorageClassName: class,
			ClaimRef: &corev1.ObjectReference{Namespace: namespace, Name: w.name},
		},
	}
	if w.volume.onNetwork() {
		pv.Spec.CSI = &corev1.CSIPersistentVolumeSource{Driver: string(w.volume), VolumeHandle: name}
		return claim, pv
	}
	pv.Spec.HostPath = &corev1.HostPathVolumeSource{Path: "/var/lib/moot/volumes/" + name, Type: new(corev1.HostPathDirectoryOrCreate)}
	pv.Spec.NodeAffinity = &corev1.VolumeNodeAffinity{Required: &corev1.NodeSelector{NodeSelectorTerms: []corev1.NodeSelectorTerm{onNode(node)}}}
	return claim, pv
}
