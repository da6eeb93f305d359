package admit

import (
	"cmp"
	"context"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/equality"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apiserver/pkg/admission"
	"k8s.io/apiserver/pkg/authentication/serviceaccount"
	"k8s.io/apiserver/pkg/authentication/user"
	"k8s.io/kubernetes/pkg/apis/batch"
	"k8s.io/kubernetes/pkg/apis/coordination"
	"k8s.io/kubernetes/pkg/apis/core"
	"k8s.io/kubernetes/pkg/apis/policy"
	"k8s.io/kubernetes/pkg/apis/storage"

	"github.com/mootkube/moot/node/pki"
	"github.com/mootkube/moot/sched/partition"
)

const (
	// controllerPrefix begins the user names of upstream's controllers.
	controllerPrefix = serviceaccount.ServiceAccountUsernamePrefix + metav1.NamespaceSystem + ":"
	nodeController   = controllerPrefix + "node-controller"
)

// needsPrimary reports whether a request decides about something that must not run twice.
func (p *Plugin) needsPrimary(ctx context.Context, a admission.Attributes) bool {
	who, creates, object := a.GetUserInfo().GetName(), a.GetOperation() == admission.Create, a.GetObject()
	if a.GetOperation() == admission.Delete {
		object = a.GetOldObject()
	}
	byJobs := who == controllerPrefix+"job-controller" || who == controllerPrefix+"cronjob-controller"
	switch o := object.(type) {
	case *core.Pod:
		return isOnce(o) && (creates || isController(who) && disrupts(a, o))
	case *core.Binding:
		return p.isOncePod(ctx, a.GetNamespace(), o.Name, o.Annotations)
	case *policy.Eviction:
		return isController(who) && p.isOncePod(ctx, a.GetNamespace(), o.Name, nil)
	case *batch.Job: // otherwise it would fail for good when the fence stops its pods
		return byJobs && p.isOnceWorkload(ctx, o, &o.Spec.Template)
	case *batch.CronJob:
		return byJobs && p.isOnceWorkload(ctx, o, &o.Spec.JobTemplate.Spec.Template, &o.Spec.JobTemplate)
	case *core.PersistentVolumeClaim: // a merge keeps the older of two claims with the same name
		return creates && who == controllerPrefix+"statefulset-controller" && p.isOnceClaim(ctx, o)
	case *storage.VolumeAttachment:
		return creates && p.attachesToOnce(o)
	case *coordination.Lease:
		return who != user.APIServerUser && o.Namespace != corev1.NamespaceNodeLease && p.takesOnceLease(ctx, a, o)
	}
	return false
}

// isController reports whether a user is a controller that acts on its own view of the cluster. The
// garbage collector and the namespace controller only finish what a person has begun.
func isController(name string) bool {
	switch name {
	case controllerPrefix + "generic-garbage-collector", controllerPrefix + "namespace-controller":
		return false
	case pki.UserLeader, pki.UserScheduler, pki.UserControllerManager:
		return true
	}
	return strings.HasPrefix(name, serviceaccount.ServiceAccountUsernamePrefix)
}

// disrupts reports whether a request deletes a pod or sets its DisruptionTarget condition.
func disrupts(a admission.Attributes, pod *core.Pod) bool {
	isTarget := func(c core.PodCondition) bool {
		return c.Type == core.DisruptionTarget && c.Status == core.ConditionTrue
	}
	old, ok := a.GetOldObject().(*core.Pod)
	return a.GetOperation() == admission.Delete ||
		ok && slices.ContainsFunc(pod.Status.Conditions, isTarget) && !slices.ContainsFunc(old.Status.Conditions, isTarget)
}

func isOnce(pod *core.Pod) bool {
	hasClaims := slices.ContainsFunc(pod.Spec.Volumes, func(v core.Volume) bool { return v.PersistentVolumeClaim != nil })
	return partition.OfMeta(pod, hasClaims) == partition.Once
}

// isOncePod reports whether a pod must not run twice, once it has the additional annotations. It
// returns false for a pod that cannot be read, because the request will fail anyway.
func (p *Plugin) isOncePod(ctx context.Context, namespace, name string, annotations map[string]string) bool {
	pod := p.pod(ctx, namespace, name)
	return pod != nil && (partition.Of(pod) == partition.Once ||
		annotations[partition.ExclusiveAnnotation] != "" && partition.Chosen(pod) != partition.Everywhere)
}

// pod returns nil for a pod that cannot be read.
func (p *Plugin) pod(ctx context.Context, namespace, name string) *corev1.Pod {
	pod, err := p.pods.Pods(namespace).Get(name)
	if err != nil {
		pod, err = p.cfg.Client.CoreV1().Pods(namespace).Get(ctx, name, metav1.GetOptions{})
	}
	if err != nil {
		return nil
	}
	return pod
}

// isOnceWorkload reports whether a workload whose default policy is once has that policy. Pass the
// innermost template first.
func (p *Plugin) isOnceWorkload(ctx context.Context, workload metav1.Object, templates ...metav1.Object) bool {
	for _, object := range append(templates, workload) {
		if chosen := partition.Annotated(object); chosen != "" {
			return chosen != partition.Everywhere
		}
	}
	return p.inherit(ctx, workload) != partition.Everywhere
}

// isOnceClaim finds the claim's StatefulSet by the name, which is TEMPLATE-SET-ORDINAL.
func (p *Plugin) isOnceClaim(ctx context.Context, claim *core.PersistentVolumeClaim) bool {
	sets, err := p.cfg.Client.AppsV1().StatefulSets(claim.Namespace).List(ctx, metav1.ListOptions{ResourceVersion: "0"})
	if err != nil {
		return true
	}
	for i := range sets.Items {
		set := &sets.Items[i]
		for j := range set.Spec.VolumeClaimTemplates {
			if strings.TrimRight(claim.Name, "0123456789") == set.Spec.VolumeClaimTemplates[j].Name+"-"+set.Name+"-" {
				return p.isOnceWorkload(ctx, set, &set.Spec.Template)
			}
		}
	}
	return true
}

func (p *Plugin) attachesToOnce(attachment *storage.VolumeAttachment) bool {
	name := attachment.Spec.Source.PersistentVolumeName
	if name == nil {
		return false
	}
	volume, err := p.volumes.Get(*name)
	if err != nil || volume.Spec.ClaimRef == nil {
		return false
	}
	claim := volume.Spec.ClaimRef
	pods, _ := p.pods.Pods(claim.Namespace).List(labels.Everything()) // a cache has no errors
	return slices.ContainsFunc(pods, func(pod *corev1.Pod) bool {
		return pod.Spec.NodeName == attachment.Spec.NodeName && partition.Of(pod) == partition.Once &&
			slices.Contains(partition.Claims(pod), claim.Name)
	})
}

// takesOnceLease reports whether a request takes or renews a Lease that is limited to the primary
// side. Its annotation can be changed on any side.
func (p *Plugin) takesOnceLease(ctx context.Context, a admission.Attributes, lease *coordination.Lease) bool {
	chosen := partition.Annotated(lease)
	if old, ok := a.GetOldObject().(*coordination.Lease); ok {
		if equality.Semantic.DeepEqual(old.Spec, lease.Spec) {
			return false
		}
		chosen = cmp.Or(partition.Annotated(old), chosen)
	}
	if chosen == "" {
		chosen = p.inherit(ctx, &metav1.ObjectMeta{Namespace: lease.Namespace})
	}
	return chosen != "" && chosen != partition.Everywhere
}
