// Package admit is the admission plugin for partition policies.
//
// It rejects invalid annotations and stores on each new pod what other objects say about its policy.
// On a side that is not primary, it rejects decisions about workloads that must not run twice, so that no such
// decision can win a later merge.
//
// It has no goroutines. A request may wait some seconds while the primary component changes.
package admit

import (
	"context"
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apiserver/pkg/admission"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes"
	corelisters "k8s.io/client-go/listers/core/v1"
	"k8s.io/klog/v2"
	"k8s.io/kubernetes/pkg/apis/core"

	"github.com/mootkube/moot/sched/partition"
)

// Config is what a [Plugin] needs.
type Config struct {
	Client    kubernetes.Interface
	Informers informers.SharedInformerFactory // not started yet
	Owners    partition.Lookup
	// Confirm returns nil if this side is primary, or else the reason. If Confirm is nil, the side
	// is always primary.
	Confirm func(context.Context) error
}

// Plugin is a mutating and validating admission plugin.
type Plugin struct {
	*admission.Handler
	cfg        Config
	namespaces corelisters.NamespaceLister
	nodes      corelisters.NodeLister
	pods       corelisters.PodLister
	volumes    corelisters.PersistentVolumeLister
}

// New starts nothing.
func New(cfg Config) *Plugin {
	core := cfg.Informers.Core().V1()
	return &Plugin{
		Handler: admission.NewHandler(admission.Create, admission.Update, admission.Delete), cfg: cfg,
		namespaces: core.Namespaces().Lister(), nodes: core.Nodes().Lister(), pods: core.Pods().Lister(), volumes: core.PersistentVolumes().Lister(),
	}
}

// Admit sets the annotations that Moot derives from other objects. Later only the leader changes
// them, through the pod's status.
func (p *Plugin) Admit(ctx context.Context, a admission.Attributes, _ admission.ObjectInterfaces) error {
	switch o := a.GetObject().(type) {
	case *core.Binding: // upstream copies its annotations to the pod
		if pod := p.pod(ctx, a.GetNamespace(), o.Name); pod != nil {
			annotate(&o.ObjectMeta, partition.ExclusiveAnnotation, p.exclusive(ctx, pod.Namespace, o.Target.Name, partition.Claims(pod)))
		}
	case *core.Pod:
		old, isUpdate := a.GetOldObject().(*core.Pod)
		switch {
		case a.GetSubresource() == "status" && isUpdate:
			p.keepReadiness(a.GetUserInfo().GetName(), o, old)
		case a.GetSubresource() != "":
		case isUpdate:
			for _, key := range []string{partition.Inherited, partition.ExclusiveAnnotation, partition.PinnedAnnotation, partition.Substituted, partition.Ending} {
				annotate(&o.ObjectMeta, key, old.Annotations[key])
			}
		default:
			p.annotateNew(ctx, o)
		}
	}
	return nil
}

// annotateNew also drops the annotations that came with a copy of another pod.
func (p *Plugin) annotateNew(ctx context.Context, pod *core.Pod) {
	var claims []string
	for _, v := range pod.Spec.Volumes {
		if v.PersistentVolumeClaim != nil && pod.Spec.NodeName != "" {
			claims = append(claims, v.PersistentVolumeClaim.ClaimName)
		}
	}
	annotate(&pod.ObjectMeta, partition.Inherited, string(p.inherit(ctx, pod)))
	annotate(&pod.ObjectMeta, partition.ExclusiveAnnotation, p.exclusive(ctx, pod.Namespace, pod.Spec.NodeName, claims))
	for _, key := range []string{partition.PinnedAnnotation, partition.Substituted, partition.Ending, partition.MovedFrom} {
		delete(pod.Annotations, key)
	}
}

// annotate sets an annotation, or deletes it if the value is empty.
func annotate(meta *metav1.ObjectMeta, key, value string) {
	if value == "" {
		delete(meta.Annotations, key)
	} else {
		metav1.SetMetaDataAnnotation(meta, key, value)
	}
}

// exclusive reads from the API, because the scheduler binds a pod right after its claims. The
// leader adds claims that cannot be read now.
func (p *Plugin) exclusive(ctx context.Context, namespace, node string, claims []string) string {
	value, _ := partition.FindExclusive(namespace, node, claims, func(namespace, name string) (*corev1.PersistentVolumeClaim, *corev1.PersistentVolume) {
		claim, err := p.cfg.Client.CoreV1().PersistentVolumeClaims(namespace).Get(ctx, name, metav1.GetOptions{})
		if err != nil || claim.Spec.VolumeName == "" {
			return nil, nil
		}
		volume, err := p.cfg.Client.CoreV1().PersistentVolumes().Get(ctx, claim.Spec.VolumeName, metav1.GetOptions{})
		if err != nil {
			return nil, nil
		}
		return claim, volume
	})
	return value
}

// keepReadiness undoes the write with which upstream's node controller marks a pod as not ready,
// unless the node's own kubelet reports a problem. For unreachable nodes the leader does that. Its
// marks can be undone after a merge, whereas upstream's last until the kubelet's next report.
func (p *Plugin) keepReadiness(who string, pod, old *core.Pod) {
	if who != nodeController {
		return
	}
	node, err := p.nodes.Get(pod.Spec.NodeName)
	if err == nil && !slices.ContainsFunc(node.Status.Conditions, func(c corev1.NodeCondition) bool {
		return c.Type == corev1.NodeReady && c.Status == corev1.ConditionFalse
	}) {
		pod.Status.Conditions, pod.ManagedFields = slices.Clone(old.Status.Conditions), old.ManagedFields
	}
}

// inherit only logs errors, because the owner's webhook may need this very pod.
func (p *Plugin) inherit(ctx context.Context, object metav1.Object) partition.Policy {
	policy, err := partition.Inherit(ctx, object, p.lookup)
	if err != nil {
		klog.FromContext(ctx).Error(err, "The partition policy of an owner is not known; the leader will correct the pod", "namespace", object.GetNamespace())
	}
	return policy
}

func (p *Plugin) lookup(ctx context.Context, namespace string, ref metav1.OwnerReference) (metav1.Object, error) {
	if ref.Kind == "Namespace" && ref.APIVersion == "v1" {
		if found, err := p.namespaces.Get(ref.Name); err == nil {
			return found, nil
		}
	}
	return p.cfg.Owners(ctx, namespace, ref)
}

// Validate refuses invalid annotations, and decisions that only the primary side may make.
func (p *Plugin) Validate(ctx context.Context, a admission.Attributes, _ admission.ObjectInterfaces) error {
	if err := checkAnnotations(a); err != nil || p.cfg.Confirm == nil || !p.needsPrimary(ctx, a) {
		return err
	}
	if err := p.cfg.Confirm(ctx); err != nil {
		return admission.NewForbidden(a, fmt.Errorf("its partition policy is %s, and this node is not on the primary side: %w", partition.Once, err))
	}
	return nil
}
