package once

import (
	"context"
	"fmt"

	appsv1 "k8s.io/api/apps/v1"
	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"

	"github.com/mootkube/moot/testbed"
	"github.com/mootkube/moot/testbed/harness"
)

type workloadKind int

const (
	kindStatefulSet workloadKind = iota
	kindDeployment
	kindJob
	kindCronJob
)

// workload describes pods that log heartbeats. Their identity is the name of the pod in
// a StatefulSet, of the Job in a CronJob, and otherwise of the workload.
type workload struct {
	kind    workloadKind
	name    string
	prefers string // a node; empty spreads the pods
	policy  string // empty leaves the default

	class string // of the volume at /data, for a StatefulSet or a Deployment; empty means none

	// These are for StatefulSets.
	replicas         int32 // zero means one
	claimAnnotations map[string]string
	containers       []corev1.Container // start before the one that logs
}

// identities lists the identities that run continuously.
func (w workload) identities() (all []string) {
	switch w.kind {
	case kindStatefulSet:
		for i := range max(1, w.replicas) {
			all = append(all, fmt.Sprintf("%s-%d", w.name, i))
		}
	case kindDeployment, kindJob:
		all = []string{w.name}
	}
	return all
}

func fieldEnv(name, field string) corev1.EnvVar {
	return corev1.EnvVar{Name: name, ValueFrom: &corev1.EnvVarSource{FieldRef: &corev1.ObjectFieldSelector{FieldPath: field}}}
}

func (w workload) template(log string) corev1.PodTemplateSpec {
	t := harness.Deployment(w.name, map[string]string{"app": w.name}, 1).Spec.Template
	c := corev1.Container{
		Name: "identity", Image: testbed.DemoImage, Args: []string{"identity", "/shared/" + log},
		Env:          append(harness.WhoEnv(), fieldEnv("POD_UID", "metadata.uid")),
		VolumeMounts: []corev1.VolumeMount{{Name: "shared", MountPath: "/shared"}},
	}
	switch w.kind {
	case kindDeployment:
		c.Env = append(c.Env, corev1.EnvVar{Name: "IDENTITY", Value: w.name})
	case kindJob, kindCronJob:
		c.Env = append(c.Env, fieldEnv("IDENTITY", "metadata.labels['"+batchv1.JobNameLabel+"']"))
		t.Spec.RestartPolicy = corev1.RestartPolicyOnFailure
	}
	if w.kind == kindCronJob {
		c.Args = append(c.Args, "5")
	}
	if w.class != "" {
		c.VolumeMounts = append(c.VolumeMounts, corev1.VolumeMount{Name: "data", MountPath: "/data"})
	}
	t.Spec.Containers = append(append([]corev1.Container{}, w.containers...), c)
	t.Spec.Volumes = []corev1.Volume{{Name: "shared", VolumeSource: corev1.VolumeSource{HostPath: &corev1.HostPathVolumeSource{Path: testbed.SharedDir}}}}
	if w.prefers != "" {
		t.Spec.TopologySpreadConstraints, t.Spec.Affinity = nil, harness.PreferNode(w.prefers)
	}
	return t
}

// create creates the workload, whose pods write to a log in the shared directory.
func (w workload) create(ctx context.Context, c kubernetes.Interface, namespace, log string) (err error) {
	if err := w.createVolumes(ctx, c, namespace); err != nil {
		return err
	}
	meta, opts, template := metav1.ObjectMeta{Name: w.name, Namespace: namespace}, metav1.CreateOptions{}, w.template(log)
	if w.policy != "" {
		meta.Annotations = map[string]string{harness.PolicyAnnotation: w.policy}
	}
	selector := &metav1.LabelSelector{MatchLabels: template.Labels}
	job := batchv1.JobSpec{BackoffLimit: new(int32(harness.ManyRetries)), Template: template}
	switch w.kind {
	case kindStatefulSet:
		err = w.createSet(ctx, c, &appsv1.StatefulSet{ObjectMeta: meta, Spec: appsv1.StatefulSetSpec{
			Replicas: new(max(1, w.replicas)), ServiceName: w.name, Selector: selector, Template: template,
			PodManagementPolicy: appsv1.ParallelPodManagement,
		}})
	case kindDeployment:
		err = w.createDeployment(ctx, c, &appsv1.Deployment{ObjectMeta: meta, Spec: appsv1.DeploymentSpec{Selector: selector, Template: template}})
	case kindJob:
		_, err = c.BatchV1().Jobs(namespace).Create(ctx, &batchv1.Job{ObjectMeta: meta, Spec: job}, opts)
	case kindCronJob:
		spec := batchv1.CronJobSpec{Schedule: "* * * * *", JobTemplate: batchv1.JobTemplateSpec{Spec: job}}
		_, err = c.BatchV1().CronJobs(namespace).Create(ctx, &batchv1.CronJob{ObjectMeta: meta, Spec: spec}, opts)
	}
	if harness.Exists(err) {
		return nil
	}
	return err
}

func (w workload) claim(name string) corev1.PersistentVolumeClaim {
	return corev1.PersistentVolumeClaim{
		ObjectMeta: metav1.ObjectMeta{Name: name, Annotations: w.claimAnnotations},
		Spec: corev1.PersistentVolumeClaimSpec{
			StorageClassName: &w.class, AccessModes: []corev1.PersistentVolumeAccessMode{corev1.ReadWriteOnce},
			Resources: corev1.VolumeResourceRequirements{Requests: harness.VolumeSize()},
		},
	}
}

// createVolumes creates the CSI volumes, which have no provisioner.
func (w workload) createVolumes(ctx context.Context, c kubernetes.Interface, namespace string) error {
	if w.class != harness.CSIClass {
		return nil
	}
	for _, pod := range w.identities() {
		_, err := c.CoreV1().PersistentVolumes().Create(ctx, harness.CSIVolume(namespace, "data-"+pod), metav1.CreateOptions{})
		if err != nil && !harness.Exists(err) {
			return err
		}
	}
	return nil
}

func (w workload) createSet(ctx context.Context, c kubernetes.Interface, set *appsv1.StatefulSet) error {
	if w.class != "" {
		set.Spec.VolumeClaimTemplates = []corev1.PersistentVolumeClaim{w.claim("data")}
	}
	_, err := c.AppsV1().StatefulSets(set.Namespace).Create(ctx, set, metav1.CreateOptions{})
	return err
}

func (w workload) createDeployment(ctx context.Context, c kubernetes.Interface, d *appsv1.Deployment) error {
	if w.class != "" {
		claim, pod := w.claim("data-"+w.name), &d.Spec.Template.Spec
		if _, err := c.CoreV1().PersistentVolumeClaims(d.Namespace).Create(ctx, &claim, metav1.CreateOptions{}); err != nil && !harness.Exists(err) {
			return err
		}
		source := corev1.VolumeSource{PersistentVolumeClaim: &corev1.PersistentVolumeClaimVolumeSource{ClaimName: claim.Name}}
		pod.Volumes = append(pod.Volumes, corev1.Volume{Name: "data", VolumeSource: source})
	}
	_, err := c.AppsV1().Deployments(d.Namespace).Create(ctx, d, metav1.CreateOptions{})
	return err
}
