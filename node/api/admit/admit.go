// Package admit is the admission plugin for partition policies.
//
// It rejects invalid annotations and stores the inherited policy on each new pod. On a side that is
// not primary, it rejects decisions about workloads that must not run twice, so that no such
// decision can win a later merge.
//
// It has no goroutines. A request may wait some seconds while the primary component changes.
package admit

import (
	"context"
	"fmt"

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
	pods       corelisters.PodLister
	volumes    corelisters.PersistentVolumeLister
}

// New starts nothing.
func New(cfg Config) *Plugin {
	core := cfg.Informers.Core().V1()
	return &Plugin{
		Handler: admission.NewHandler(admission.Create, admission.Update, admission.Delete), cfg: cfg,
		namespaces: core.Namespaces().Lister(), pods: core.Pods().Lister(), volumes: core.PersistentVolumes().Lister(),
	}
}

// Admit stores the inherited policy on a new pod. Later only the leader changes it, through the
// pod's status.
func (p *Plugin) Admit(ctx context.Context, a admission.Attributes, _ admission.ObjectInterfaces) error {
	pod, ok := a.GetObject().(*core.Pod)
	if !ok || a.GetSubresource() != "" {
		return nil
	}
	var policy string
	if old, isUpdate := a.GetOldObject().(*core.Pod); isUpdate {
		policy = old.Annotations[partition.Inherited]
	} else {
		policy = string(p.inherit(ctx, pod))
	}
	if policy == "" {
		delete(pod.Annotations, partition.Inherited)
	} else {
		metav1.SetMetaDataAnnotation(&pod.ObjectMeta, partition.Inherited, policy)
	}
	return nil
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
