package sched

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes"
	corelisters "k8s.io/client-go/listers/core/v1"
	storagelisters "k8s.io/client-go/listers/storage/v1"
	"k8s.io/client-go/tools/cache"
	"k8s.io/kubernetes/pkg/controller"

	"github.com/mootkube/moot/sched/partition"
)

// Indexes of the pods.
const (
	byNode          = controller.PodNodeNameKeyIndex // all pods, by the node they are bound to
	byMarkedUnready = "silenced"                     // likewise, but only pods that a leader removed from the endpoints
	byOwner         = "owner"                        // by the UID of their owner
	byUnplaced      = "unplaced"                     // unscheduled pods with claims, all under the key unplaced
	unplaced        = "all"
)

// view is the node controller's informer cache of Nodes, pods and volumes. Nodes and pods are
// stripped to the fields that it reads.
type view struct {
	factory informers.SharedInformerFactory
	nodes   corelisters.NodeLister
	pods    cache.Indexer
	claims  corelisters.PersistentVolumeClaimLister
	volumes corelisters.PersistentVolumeLister
	classes storagelisters.StorageClassLister
	synced  []cache.InformerSynced
}

// newView creates a view that calls changed after every change that may matter to [nodeController].
func newView(client kubernetes.Interface, changed func()) (*view, error) {
	factory := informers.NewSharedInformerFactoryWithOptions(client, 0, informers.WithTransform(strip))
	nodes, pods := factory.Core().V1().Nodes(), factory.Core().V1().Pods()
	err := pods.Informer().AddIndexers(cache.Indexers{
		byNode: func(obj any) ([]string, error) { return nodeOf(obj, false), nil },
		byMarkedUnready: func(obj any) ([]string, error) {
			return nodeOf(obj, true), nil
		},
		byOwner: func(obj any) ([]string, error) { return ownerOf(obj), nil },
		byUnplaced: func(obj any) ([]string, error) {
			if pod := obj.(*corev1.Pod); pod.Spec.NodeName == "" && len(pod.Spec.Volumes) > 0 && !isOver(pod) {
				return []string{unplaced}, nil
			}
			return nil, nil
		},
	})
	onNode, nodeErr := nodes.Informer().AddEventHandler(cache.ResourceEventHandlerFuncs{
		AddFunc:    func(any) { changed() },
		DeleteFunc: func(any) { changed() },
		UpdateFunc: func(before, after any) {
			if !sameNode(before.(*corev1.Node), after.(*corev1.Node)) {
				changed()
			}
		},
	})
	onPod, podErr := pods.Informer().AddEventHandler(cache.ResourceEventHandlerFuncs{
		AddFunc: func(any) { changed() },
		UpdateFunc: func(before, after any) {
			if !samePod(before.(*corev1.Pod), after.(*corev1.Pod)) {
				changed()
			}
		},
	})
	claims, volumes, classes := factory.Core().V1().PersistentVolumeClaims(), factory.Core().V1().PersistentVolumes(), factory.Storage().V1().StorageClasses()
	onAny := cache.ResourceEventHandlerFuncs{UpdateFunc: func(any, any) { changed() }, DeleteFunc: func(any) { changed() }}
	onClaim, claimErr := claims.Informer().AddEventHandler(onAny)
	onClass, classErr := classes.Informer().AddEventHandler(onAny)
	if err := errors.Join(err, nodeErr, podErr, claimErr, classErr); err != nil {
		return nil, fmt.Errorf("watch nodes, pods and volumes: %w", err)
	}
	return &view{
		factory: factory, nodes: nodes.Lister(), pods: pods.Informer().GetIndexer(),
		claims: claims.Lister(), volumes: volumes.Lister(), classes: classes.Lister(),
		synced: []cache.InformerSynced{onNode.HasSynced, onPod.HasSynced, onClaim.HasSynced, onClass.HasSynced, volumes.Informer().HasSynced},
	}, nil
}

// run watches until ctx ends.
func (v *view) run(ctx context.Context) {
	v.factory.Start(ctx.Done())
	<-ctx.Done()
	v.factory.Shutdown()
}

func (v *view) podsOf(index, node string) []*corev1.Pod {
	objs, err := v.pods.ByIndex(index, node)
	if err != nil {
		return nil // cannot happen: the index exists
	}
	out := make([]*corev1.Pod, len(objs))
	for i := range objs {
		out[i] = objs[i].(*corev1.Pod)
	}
	return out
}

// strip keeps only the fields that the leader reads.
func strip(obj any) (any, error) {
	switch o := obj.(type) {
	case *corev1.Pod:
		pod := &corev1.Pod{ObjectMeta: stripOwned(o), Spec: corev1.PodSpec{NodeName: o.Spec.NodeName, Tolerations: o.Spec.Tolerations}}
		for _, v := range o.Spec.Volumes {
			if v.PersistentVolumeClaim != nil {
				pod.Spec.Volumes = append(pod.Spec.Volumes, v)
			}
		}
		pod.Status.Phase = o.Status.Phase
		if c := podReady(o); c.Type != "" {
			pod.Status.Conditions = []corev1.PodCondition{c}
		}
		return pod, nil
	case *corev1.Node:
		node := &corev1.Node{ObjectMeta: stripMeta(&o.ObjectMeta), Spec: corev1.NodeSpec{Taints: o.Spec.Taints}}
		node.Labels, node.Spec.Unschedulable = o.Labels, o.Spec.Unschedulable
		if c := nodeReady(o); c.Type != "" {
			node.Status.Conditions = []corev1.NodeCondition{c}
		}
		return node, nil
	case metav1.Object:
		o.SetManagedFields(nil)
	}
	return obj, nil // the tombstone of a missed deletion holds a stripped object already
}

func stripMeta(o metav1.Object) metav1.ObjectMeta {
	return metav1.ObjectMeta{
		Name: o.GetName(), Namespace: o.GetNamespace(), UID: o.GetUID(), ResourceVersion: o.GetResourceVersion(),
		DeletionTimestamp: o.GetDeletionTimestamp(),
	}
}

// stripOwned is stripMeta, but also keeps the fields that determine the partition policy.
func stripOwned(o metav1.Object) metav1.ObjectMeta {
	meta := stripMeta(o)
	if owner := partition.Owner(o); owner != nil {
		meta.OwnerReferences = []metav1.OwnerReference{*owner}
	}
	for _, key := range []string{partition.Annotation, partition.Inherited, partition.MovedFrom, corev1.MirrorPodAnnotationKey} {
		if value, ok := o.GetAnnotations()[key]; ok {
			metav1.SetMetaDataAnnotation(&meta, key, value)
		}
	}
	return meta
}

// nodeOf returns a pod's node as an index key. If markedOnly is set, it indexes only pods that a
// leader removed from the endpoints.
func nodeOf(obj any, markedOnly bool) []string {
	pod, ok := obj.(*corev1.Pod)
	if !ok || pod.Spec.NodeName == "" || markedOnly && !isMarkedUnready(pod) {
		return nil
	}
	return []string{pod.Spec.NodeName}
}

func ownerOf(obj any) []string {
	pod, ok := obj.(*corev1.Pod)
	if !ok {
		return nil
	}
	if owner := partition.Owner(pod); owner != nil {
		return []string{string(owner.UID)}
	}
	return nil
}

// sameNode reports whether nothing changed but the heartbeat.
func sameNode(a, b *corev1.Node) bool {
	x, y := nodeReady(a), nodeReady(b)
	return a.UID == b.UID && x.Status == y.Status && x.Reason == y.Reason && x.Message == y.Message &&
		slices.EqualFunc(a.Spec.Taints, b.Spec.Taints, func(s, t corev1.Taint) bool { return s.MatchTaint(&t) })
}

func samePod(a, b *corev1.Pod) bool {
	x, y := podReady(a), podReady(b)
	return a.UID == b.UID && a.Spec.NodeName == b.Spec.NodeName && x.Status == y.Status && x.Reason == y.Reason &&
		a.DeletionTimestamp.IsZero() == b.DeletionTimestamp.IsZero() && maps.Equal(a.Annotations, b.Annotations)
}

// awaitSync waits until the informers have synced. It returns false if ctx ends first.
func (v *view) awaitSync(ctx context.Context) bool {
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	for _, synced := range v.synced {
		for !synced() {
			select {
			case <-ctx.Done():
				return false
			case <-tick.C:
			}
		}
	}
	return true
}
