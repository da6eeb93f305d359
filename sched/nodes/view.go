package nodes

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	appsv1 "k8s.io/api/apps/v1"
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
	byNode                 = controller.PodNodeNameKeyIndex // all pods, by the node they are bound to
	byMarkedUnready        = "silenced"                     // likewise, but only pods that a leader removed from the endpoints
	byOwner                = "owner"                        // by the UID of their owner
	byUnplaced             = "unplaced"                     // unscheduled pods with claims, all under the key unplaced
	byRole                 = "role"                         // under the keys originals, substitutes and endingPods
	unplaced               = "all"
	originals, substitutes = "originals", "substitutes"
	endingPods             = "ending"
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
	owners  map[string]cache.Store // of *replicaSet, by kind
	synced  []cache.InformerSynced
}

// newView creates a view that calls changed after every change that may matter to [reconciler].
func newView(client kubernetes.Interface, changed func()) (*view, error) {
	factory := informers.NewSharedInformerFactoryWithOptions(client, 0, informers.WithTransform(strip))
	nodes, pods := factory.Core().V1().Nodes(), factory.Core().V1().Pods()
	err := pods.Informer().AddIndexers(cache.Indexers{
		byNode: func(obj any) ([]string, error) { return nodeOf(obj, false), nil },
		byMarkedUnready: func(obj any) ([]string, error) {
			return nodeOf(obj, true), nil
		},
		byOwner: func(obj any) ([]string, error) { return ownerOf(obj), nil },
		byRole:  func(obj any) ([]string, error) { return roleOf(obj.(*corev1.Pod)), nil },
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
		AddFunc:    func(any) { changed() },
		DeleteFunc: func(any) { changed() },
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
	sets, controllers := factory.Apps().V1().ReplicaSets().Informer(), factory.Core().V1().ReplicationControllers().Informer()
	onOwner := cache.ResourceEventHandlerFuncs{UpdateFunc: func(before, after any) {
		if before.(*replicaSet).replicaFacts != after.(*replicaSet).replicaFacts {
			changed()
		}
	}}
	onSet, setErr := sets.AddEventHandler(onOwner)
	onController, controllerErr := controllers.AddEventHandler(onOwner)
	if err := errors.Join(err, nodeErr, podErr, claimErr, classErr, setErr, controllerErr); err != nil {
		return nil, fmt.Errorf("watch nodes, pods and volumes: %w", err)
	}
	return &view{
		factory: factory, nodes: nodes.Lister(), pods: pods.Informer().GetIndexer(),
		claims: claims.Lister(), volumes: volumes.Lister(), classes: classes.Lister(),
		owners: map[string]cache.Store{"ReplicaSet": sets.GetStore(), "ReplicationController": controllers.GetStore()},
		synced: []cache.InformerSynced{
			onNode.HasSynced, onPod.HasSynced, onClaim.HasSynced, onClass.HasSynced, volumes.Informer().HasSynced, onSet.HasSynced, onController.HasSynced,
		},
	}, nil
}

// onVolumeChange calls changed after every change that may alter what a pod's volumes say about it.
// Call it before run.
func (v *view) onVolumeChange(changed func()) error {
	hasClaims := func(obj any) bool {
		pod, ok := obj.(*corev1.Pod)
		return ok && pod.Spec.NodeName != "" && len(pod.Spec.Volumes) > 0
	}
	always := cache.ResourceEventHandlerFuncs{AddFunc: func(any) { changed() }, UpdateFunc: func(any, any) { changed() }}
	_, podErr := v.factory.Core().V1().Pods().Informer().AddEventHandler(cache.FilteringResourceEventHandler{FilterFunc: hasClaims, Handler: cache.ResourceEventHandlerFuncs{
		AddFunc: always.AddFunc,
		UpdateFunc: func(before, after any) {
			if a, b := before.(*corev1.Pod), after.(*corev1.Pod); a.UID != b.UID || !maps.Equal(a.Annotations, b.Annotations) {
				changed()
			}
		},
	}})
	_, claimErr := v.factory.Core().V1().PersistentVolumeClaims().Informer().AddEventHandler(always)
	_, volumeErr := v.factory.Core().V1().PersistentVolumes().Informer().AddEventHandler(always)
	_, classErr := v.factory.Storage().V1().StorageClasses().Informer().AddEventHandler(always)
	if err := errors.Join(podErr, claimErr, volumeErr, classErr); err != nil {
		return fmt.Errorf("watch volumes: %w", err)
	}
	return nil
}

// run watches until ctx ends.
func (v *view) run(ctx context.Context) {
	v.factory.Start(ctx.Done())
	<-ctx.Done()
	v.factory.Shutdown()
}

func (v *view) podsOf(index, key string) []*corev1.Pod { return podsOf(v.pods, index, key) }

func podsOf(pods cache.Indexer, index, key string) []*corev1.Pod {
	objs, err := pods.ByIndex(index, key)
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
		return stripPod(o), nil
	case *appsv1.ReplicaSet:
		return stripReplicaSet(o), nil
	case *corev1.ReplicationController:
		return stripReplicationController(o), nil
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

func stripPod(o *corev1.Pod) *corev1.Pod {
	pod := &corev1.Pod{ObjectMeta: stripOwned(o), Spec: corev1.PodSpec{NodeName: o.Spec.NodeName, SchedulerName: o.Spec.SchedulerName, Tolerations: o.Spec.Tolerations}}
	for _, v := range o.Spec.Volumes {
		if v.PersistentVolumeClaim != nil {
			pod.Spec.Volumes = append(pod.Spec.Volumes, v)
		}
	}
	if o.Spec.NodeName == "" {
		pod.Spec.Affinity = o.Spec.Affinity
	}
	pod.Status.Phase, pod.Status.StartTime = o.Status.Phase, o.Status.StartTime
	for _, c := range o.Status.Conditions {
		if c.Type == corev1.PodReady || c.Type == corev1.PodScheduled {
			pod.Status.Conditions = append(pod.Status.Conditions, c)
		}
	}
	return pod
}

func stripMeta(o metav1.Object) metav1.ObjectMeta {
	return metav1.ObjectMeta{
		Name: o.GetName(), Namespace: o.GetNamespace(), UID: o.GetUID(), ResourceVersion: o.GetResourceVersion(),
		DeletionTimestamp: o.GetDeletionTimestamp(),
	}
}

// stripOwned is stripMeta, but also keeps the owner and Moot's annotations.
func stripOwned(o metav1.Object) metav1.ObjectMeta {
	meta := stripMeta(o)
	if owner := partition.Owner(o); owner != nil {
		meta.OwnerReferences = []metav1.OwnerReference{*owner}
	}
	for key, value := range o.GetAnnotations() {
		if strings.HasPrefix(key, "moot.local/") || key == corev1.MirrorPodAnnotationKey {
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
		slices.EqualFunc(a.Spec.Taints, b.Spec.Taints, func(s, t corev1.Taint) bool { return s.MatchTaint(&t) && s.Value == t.Value })
}

func samePod(a, b *corev1.Pod) bool {
	x, y := podReady(a), podReady(b)
	return a.UID == b.UID && a.Spec.NodeName == b.Spec.NodeName && x.Status == y.Status && x.Reason == y.Reason &&
		hasEnded(a) == hasEnded(b) && podCondition(a, corev1.PodScheduled).Message == podCondition(b, corev1.PodScheduled).Message &&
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
