package sched

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/metadata"
	"k8s.io/client-go/metadata/metadatainformer"
	"k8s.io/client-go/tools/cache"
	"k8s.io/client-go/tools/clientcmd"

	"github.com/mootkube/moot/sched/partition"
)

// policiesEvery is how often all pods are checked, because custom resources are not watched.
const policiesEvery = time.Minute

// policies propagates a changed partition policy from a workload or namespace to its existing pods.
// The API server sets the policy of new pods.
type policies struct {
	log     *slog.Logger
	client  kubernetes.Interface
	view    *view
	factory metadatainformer.SharedInformerFactory
	builtIn map[schema.GroupVersionKind]cache.Store
	fromAPI partition.Lookup
	changed chan struct{}
}

// newPolicies reads with the identity of the controllers, which may list everything.
func (t *term) newPolicies(client kubernetes.Interface, v *view) (*policies, error) {
	path, err := t.termKubeconfig(t.cfg.Controllers, "policies")
	if err != nil {
		return nil, err
	}
	config, err := clientcmd.BuildConfigFromFlags("", path)
	if err != nil {
		return nil, fmt.Errorf("load kubeconfig of the controllers: %w", err)
	}
	objects, objectsErr := metadata.NewForConfig(config)
	owners, err := partition.NewOwners(config)
	if err := errors.Join(objectsErr, err); err != nil {
		return nil, err
	}
	p := &policies{
		log: t.cfg.Log, client: client, view: v, fromAPI: owners.Get, changed: make(chan struct{}, 1), builtIn: map[schema.GroupVersionKind]cache.Store{},
		factory: metadatainformer.NewSharedInformerFactoryWithOptions(objects, 0, metadatainformer.WithTransform(stripOwner)),
	}
	for kind, resource := range partition.BuiltIn() {
		informer := p.factory.ForResource(kind.GroupVersion().WithResource(resource)).Informer()
		p.builtIn[kind] = informer.GetStore()
		if _, err := informer.AddEventHandler(cache.ResourceEventHandlerFuncs{UpdateFunc: p.noteUpdate}); err != nil {
			return nil, fmt.Errorf("watch %s: %w", resource, err)
		}
	}
	return p, nil
}

func stripOwner(obj any) (any, error) {
	if o, ok := obj.(*metav1.PartialObjectMetadata); ok {
		return &metav1.PartialObjectMetadata{ObjectMeta: stripOwned(o)}, nil
	}
	return obj, nil
}

func (p *policies) noteUpdate(before, after any) {
	if partition.Annotated(before.(metav1.Object)) != partition.Annotated(after.(metav1.Object)) {
		select {
		case p.changed <- struct{}{}:
		default:
		}
	}
}

// run works until ctx ends.
func (p *policies) run(ctx context.Context) {
	p.factory.Start(ctx.Done())
	defer p.factory.Shutdown()
	p.factory.WaitForCacheSync(ctx.Done())
	for synced := p.view.awaitSync(ctx); synced && ctx.Err() == nil; {
		if err := p.propagate(ctx); err != nil && ctx.Err() == nil {
			p.log.Warn("some pods may not have the partition policy of their workload yet", "err", err)
		}
		select {
		case <-ctx.Done():
		case <-p.changed:
		case <-time.After(policiesEvery):
		}
	}
}

// propagate checks all pods, and returns the last failure.
func (p *policies) propagate(ctx context.Context) (failed error) {
	lookup := p.newLookup()
	for _, obj := range p.view.pods.List() {
		pod := obj.(*corev1.Pod)
		if hasEnded(pod) {
			continue
		}
		policy, err := partition.Inherit(ctx, pod, lookup)
		if err == nil && string(policy) != pod.Annotations[partition.Inherited] {
			err = p.correct(ctx, pod)
		}
		if err != nil {
			failed = err
		}
	}
	return failed
}

// correct updates a pod's inherited policy. It reads the owners from the API, because the informers
// may be older than the pod.
func (p *policies) correct(ctx context.Context, pod *corev1.Pod) error {
	policy, err := partition.Inherit(ctx, pod, p.fromAPI)
	if err != nil || string(policy) == pod.Annotations[partition.Inherited] {
		return err
	}
	value := &policy
	if policy == "" {
		value = nil
	}
	data, err := json.Marshal(map[string]any{"metadata": map[string]any{"uid": pod.UID, "annotations": map[string]any{partition.Inherited: value}}})
	if err != nil {
		return err
	}
	// Patch the status subresource, because few webhooks intercept it.
	_, err = p.client.CoreV1().Pods(pod.Namespace).Patch(ctx, pod.Name, types.MergePatchType, data, metav1.PatchOptions{}, "status")
	if apierrors.IsNotFound(err) {
		return nil
	}
	return err
}

// newLookup returns a Lookup that calls the API only for custom resources, and only once for each.
func (p *policies) newLookup() partition.Lookup {
	type answer struct {
		object metav1.Object
		err    error
	}
	asked := map[types.UID]answer{}
	return func(ctx context.Context, namespace string, ref metav1.OwnerReference) (metav1.Object, error) {
		if store := p.builtIn[schema.FromAPIVersionAndKind(ref.APIVersion, ref.Kind)]; store != nil {
			obj, _, _ := store.GetByKey(cache.NewObjectName(namespace, ref.Name).String()) // this store has no errors
			if object, ok := obj.(metav1.Object); ok && partition.Matches(ref, object) {
				return object, nil
			}
			return nil, nil
		}
		a, known := asked[ref.UID]
		if !known {
			a.object, a.err = p.fromAPI(ctx, namespace, ref)
			asked[ref.UID] = a
		}
		return a.object, a.err
	}
}
