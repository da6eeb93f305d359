package nodes

import (
	"context"
	"fmt"
	"math"
	"slices"
	"strconv"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/informers"
	"k8s.io/kubernetes/cmd/kube-controller-manager/names"
	"k8s.io/kubernetes/pkg/controller"
	"k8s.io/kubernetes/pkg/controller/replicaset"
	"k8s.io/kubernetes/pkg/controller/replication"
	"k8s.io/kubernetes/pkg/controller/tainteviction"
)

// RunFiltered runs upstream's controllers for ReplicaSets, ReplicationControllers and NoExecute
// taints until ctx ends. They run apart from the others because they get filtered objects: see
// [podFilter] and [hideHealthTaints].
func RunFiltered(ctx context.Context, cfg *Config, clients Clients, taken TakenOver) error {
	client := clients.Leader
	filter := podFilter{evictionDelay: cfg.EvictionDelay, enforced: cfg.Component != nil}
	factory := informers.NewSharedInformerFactoryWithOptions(client, 0, informers.WithTransform(func(obj any) (any, error) {
		switch o := obj.(type) {
		case *corev1.Pod:
			return filter.apply(o), nil
		case *corev1.Node:
			return hideHealthTaints(o), nil
		case metav1.Object:
			o.SetManagedFields(nil)
		}
		return obj, nil
	}))
	pods := factory.Core().V1().Pods()
	var loops []func()
	if taken.Evicts {
		if err := controller.AddPodNodeNameIndexer(pods.Informer()); err != nil {
			return fmt.Errorf("index pods by node: %w", err)
		}
		evictor, err := tainteviction.New(ctx, client, pods, factory.Core().V1().Nodes(), names.TaintEvictionController)
		if err != nil {
			return fmt.Errorf("create eviction controller: %w", err)
		}
		loops = append(loops, func() { evictor.Run(ctx) })
	}
	clientFor, err := replicaClients(cfg, clients, taken, pods.Informer())
	if err != nil {
		return err
	}
	if taken.ReplicaSets > 0 {
		client, err := clientFor("replicaset-controller")
		if err != nil {
			return err
		}
		sets := replicaset.NewReplicaSetController(ctx, factory.Apps().V1().ReplicaSets(), pods, client, replicaset.BurstReplicas)
		loops = append(loops, func() { sets.Run(ctx, taken.ReplicaSets) })
	}
	if taken.ReplicationControllers > 0 {
		client, err := clientFor("replication-controller")
		if err != nil {
			return err
		}
		sets := replication.NewReplicationManager(ctx, pods, factory.Core().V1().ReplicationControllers(), client, replication.BurstReplicas)
		loops = append(loops, func() { sets.Run(ctx, taken.ReplicationControllers) })
	}
	factory.Start(ctx.Done())
	defer factory.Shutdown()
	var running sync.WaitGroup
	defer running.Wait()
	for _, loop := range loops {
		running.Go(loop)
	}
	<-ctx.Done()
	return ctx.Err()
}

// podFilter changes what the filtered controllers see of a pod.
type podFilter struct {
	evictionDelay time.Duration
	enforced      bool // partition policies are enforced
}

// apply reduces a pod to the fields that these controllers read. An original seems to have failed,
// so its owner starts another pod and never deletes it. A substitute has the lowest deletion cost,
// and an ending one seems to be terminating. All pods tolerate a node that is not ready for at
// least as long as in Kubernetes.
func (f podFilter) apply(o *corev1.Pod) *corev1.Pod {
	pod := stripPod(o)
	pod.Labels, pod.OwnerReferences, pod.CreationTimestamp = o.Labels, o.OwnerReferences, o.CreationTimestamp
	for _, c := range o.Status.ContainerStatuses {
		pod.Status.ContainerStatuses = append(pod.Status.ContainerStatuses, corev1.ContainerStatus{RestartCount: c.RestartCount})
	}
	for _, c := range o.Spec.InitContainers {
		pod.Spec.InitContainers = append(pod.Spec.InitContainers, corev1.Container{Name: c.Name, RestartPolicy: c.RestartPolicy})
	}
	for _, c := range o.Status.InitContainerStatuses {
		pod.Status.InitContainerStatuses = append(pod.Status.InitContainerStatuses, corev1.ContainerStatus{Name: c.Name, RestartCount: c.RestartCount})
	}
	if isSubstitute(pod) {
		metav1.SetMetaDataAnnotation(&pod.ObjectMeta, corev1.PodDeletionCost, strconv.Itoa(math.MinInt32))
	} else if cost, ok := o.Annotations[corev1.PodDeletionCost]; ok {
		metav1.SetMetaDataAnnotation(&pod.ObjectMeta, corev1.PodDeletionCost, cost)
	}
	if isSubstituted(pod) {
		pod.Status.Phase = corev1.PodFailed
	}
	if isEnding(pod) && pod.DeletionTimestamp == nil {
		pod.DeletionTimestamp = &pod.CreationTimestamp
	}
	notReady := corev1.Toleration{Key: corev1.TaintNodeNotReady, Operator: corev1.TolerationOpExists}
	// A pod that must not run twice may be evicted only if its successor waits for it.
	if d, forever := tolerates(pod, corev1.TaintNodeNotReady); !forever && (!f.enforced || !isOnce(pod) || keepsName(pod)) {
		notReady.TolerationSeconds = new(int64(max(d, f.evictionDelay).Seconds()))
	}
	pod.Spec.Tolerations = append([]corev1.Toleration{notReady}, pod.Spec.Tolerations...) // the first match counts
	return pod
}

// hideHealthTaints reduces a Node to the taints that upstream may evict for. The leader handles
// unreachable nodes itself. The taint for a node that is not ready is dropped while the node is
// expected back, or if it is outdated.
func hideHealthTaints(node *corev1.Node) *corev1.Node {
	spared := hasAwayTaint(node) || IsReady(node)
	return &corev1.Node{ObjectMeta: stripMeta(node), Spec: corev1.NodeSpec{
		Taints: slices.DeleteFunc(slices.Clone(node.Spec.Taints), func(t corev1.Taint) bool {
			return isHealthTaint(t) && (spared || t.Key == corev1.TaintNodeUnreachable)
		}),
	}}
}

// isHealthTaint reports whether upstream's node controller uses the taint to evict pods.
func isHealthTaint(t corev1.Taint) bool {
	return t.Effect == corev1.TaintEffectNoExecute && (t.Key == corev1.TaintNodeUnreachable || t.Key == corev1.TaintNodeNotReady)
}

// isEvicted reports whether upstream has tainted the node because of its health.
func isEvicted(node *corev1.Node) bool { return slices.ContainsFunc(node.Spec.Taints, isHealthTaint) }
