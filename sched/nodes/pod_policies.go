package nodes

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/metadata"
	"k8s.io/client-go/metadata/metadatainformer"
	"k8s.io/client-go/tools/cache"

	"github.com/mootkube/moot/gossip/wake"
	"github.com/mootkube/moot/sched/partition"
)

const (
	// policiesEvery is how often all pods are checked, because custom resources are not watched.
	policiesEvery = time.Minute
	// policiesDelay combines a burst of changes into one check.
	policiesDelay = 200 * time.Millisecond
)

// policies keeps the annotations up to date in which a pod carries what other objects say about it:
// its inherited policy, its exclusive claims and its pin. The API server sets the first two on new
// pods.
type policies struct {
	log     *slog.Logger
	client  kubernetes.Interface
	view    *view
	factory metadatainformer.SharedInformerFactory
	// workloads watches the kinds whose number of pods decides about pins.
	workloads informers.SharedInformerFactory
	builtIn   map[schema.GroupVersionKind]cache.Store
	fromAPI   partition.Lookup
	changed   wake.Signal
}

func newPolicies(cfg *Config, clients Clients, v *view) (*policies, error) {
	client, config := clients.Leader, clients.Controllers
	objects, objectsErr := metadata.NewForConfig(config)
	owners, err := partition.NewOwners(config)
	typed, typedErr := kubernetes.NewForConfig(config)
	if err := errors.Join(objectsErr, err, typedErr); err != nil {
		return nil, err
	}
	p := &policies{
		log: cfg.Log, client: client, view: v, fromAPI: owners.Get, changed: wake.New(), builtIn: map[schema.GroupVersionKind]cache.Store{},
		factory:   metadatainformer.NewSharedInformerFactoryWithOptions(objects, 0, metadatainformer.WithTransform(stripOwner)),
		workloads: informers.NewSharedInformerFactoryWithOptions(typed, 0, informers.WithTransform(stripOwner)),
	}
	for kind, resource := range partition.BuiltIn() {
		var informer cache.SharedIndexInformer
		switch kind.Kind {
		case "StatefulSet":
			informer = p.workloads.Apps().V1().StatefulSets().Informer()
		case "Job":
			informer = p.workloads.Batch().V1().Jobs().Informer()
		default:
			informer = p.factory.ForResource(kind.GroupVersion().WithResource(resource)).Informer()
		}
		p.builtIn[kind] = informer.GetStore()
		if _, err := informer.AddEventHandler(cache.ResourceEventHandlerFuncs{AddFunc: p.noteAdd, UpdateFunc: p.noteUpdate}); err != nil {
			return nil, fmt.Errorf("watch %s: %w", resource, err)
		}
	}
	if err := v.onVolumeChange(p.trigger); err != nil {
		return nil, err
	}
	return p, nil
}

// workload is what policies keeps of a namespace or an owner of pods.
type workload struct {
	metav1.ObjectMeta
	single bool // it is a StatefulSet or a Job with at most one pod at a time
}

func stripOwner(obj any) (any, error) {
	switch o := obj.(type) {
	case *appsv1.StatefulSet:
		return &workload{stripOwned(o), *o.Spec.Replicas <= 1}, nil
	case *batchv1.Job:
		return &workload{stripOwned(o), *o.Spec.Parallelism <= 1}, nil
	case *metav1.PartialObjectMetadata:
		return &workload{ObjectMeta: stripOwned(o)}, nil
	}
	return obj, nil
}

func (p *policies) noteAdd(obj any) {
	if obj.(*workload).single {
		p.trigger()
	}
}

func (p *policies) noteUpdate(before, after any) {
	if a, b := before.(*workload), after.(*workload); partition.Annotated(a) != partition.Annotated(b) || a.single != b.single {
		p.trigger()
	}
}

func (p *policies) trigger() {
	p.changed.Fire()
}

// run works until ctx ends.
func (p *policies) run(ctx context.Context) {
	p.factory.Start(ctx.Done())
	defer p.factory.Shutdown()
	p.workloads.Start(ctx.Done())
	defer p.workloads.Shutdown()
	p.factory.WaitForCacheSync(ctx.Done())
	p.workloads.WaitForCacheSync(ctx.Done())
	for synced := p.view.awaitSync(ctx); synced && ctx.Err() == nil; {
		if err := p.propagate(ctx); err != nil && ctx.Err() == nil {
			p.log.Warn("some pods may not have the partition policy of their workload yet", "err", err)
		}
		select {
		case <-ctx.Done():
		case <-time.After(policiesDelay):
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
		changes, err := p.outdated(ctx, pod, lookup)
		if _, inherited := changes[partition.Inherited]; inherited { // the informers may be older than the pod
			changes, err = p.outdated(ctx, pod, p.fromAPI)
		}
		if len(changes) > 0 {
			err = errors.Join(err, p.correct(ctx, pod, changes))
		}
		if err != nil {
			failed = err
		}
	}
	return failed
}

// outdated returns the new values of a pod's annotations. It leaves out those that it cannot
// determine.
func (p *policies) outdated(ctx context.Context, pod *corev1.Pod, lookup partition.Lookup) (map[string]string, error) {
	want := map[string]string{}
	policy, err := partition.Inherit(ctx, pod, lookup)
	if err == nil {
		want[partition.Inherited] = string(policy)
	}
	if claims := partition.Claims(pod); len(claims) > 0 && pod.Spec.NodeName != "" {
		if exclusive, complete := partition.FindExclusive(pod.Namespace, pod.Spec.NodeName, claims, p.view.volumeOf); complete {
			want[partition.ExclusiveAnnotation] = exclusive
			if pin, known := p.pinOf(ctx, pod, lookup); known {
				want[partition.PinnedAnnotation] = pin
			}
		}
	}
	maps.DeleteFunc(want, func(key, value string) bool { return pod.Annotations[key] == value })
	return want, err
}

// pinOf returns the value of [partition.PinnedAnnotation] for a pod whose claims are all bound.
//
// A database with several replicas, or with an operator, elects its primary through the API, which
// both sides of a partition have. So only the single pod of a plain workload is pinned by default.
func (p *policies) pinOf(ctx context.Context, pod *corev1.Pod, lookup partition.Lookup) (value string, known bool) {
	claims, local := partition.Claims(pod), p.view.localClaims(pod)
	switch chosen := partition.Chosen(pod); {
	case len(local) < len(claims) || !isOnce(pod) || chosen == partition.Once:
		return "", true
	case chosen == partition.Pinned:
		return partition.JoinClaims(claims), true
	case slices.ContainsFunc(local, p.view.startsEmpty) || partition.Owner(pod) == nil || partition.IsCustom(partition.Owner(pod)):
		return "", true
	}
	object, _ := lookup(ctx, pod.Namespace, *partition.Owner(pod)) // nil after an error
	owner, ok := object.(*workload)
	if !ok {
		return "", false
	}
	if above := partition.Owner(owner); !owner.single || above != nil && partition.IsCustom(above) {
		return "", true
	}
	return partition.JoinClaims(claims), true
}

// correct changes a pod's annotations. An empty value deletes one.
func (p *policies) correct(ctx context.Context, pod *corev1.Pod, changes map[string]string) error {
	meta := patchMeta{UID: pod.UID, Annotations: map[string]*string{}}
	for key, value := range changes {
		if meta.Annotations[key] = nil; value != "" {
			meta.Annotations[key] = &value
		}
	}
	// Patch the status subresource, because few webhooks intercept it.
	_, err := p.client.CoreV1().Pods(pod.Namespace).Patch(ctx, pod.Name, types.MergePatchType, patch{Metadata: meta}.encode(), metav1.PatchOptions{}, "status")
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
