package sched

import (
	"context"
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes"
	"k8s.io/kubernetes/cmd/kube-controller-manager/names"
	"k8s.io/kubernetes/pkg/controller"
	"k8s.io/kubernetes/pkg/controller/tainteviction"
)

// evictor is upstream's controller that deletes the pods of nodes with NoExecute
// taints. It runs beside the others because it is to see the Nodes in its own
// way: one whose pods are to wait has, for it, no taint that says the node is
// not ready. When the wait ends it sees the taint appear and does the rest. Pods
// that must not run twice tolerate these taints, for it: the keeper replaces them.
type evictor struct {
	factory    informers.SharedInformerFactory
	controller *tainteviction.Controller
}

// newEvictor makes an evictor. Enforced says whether partition policies are.
func newEvictor(ctx context.Context, client kubernetes.Interface, enforced bool) (*evictor, error) {
	factory := informers.NewSharedInformerFactoryWithOptions(client, 0, informers.WithTransform(func(obj any) (any, error) {
		if _, isPod := obj.(*corev1.Pod); !isPod {
			return spareAway(obj)
		}
		pod, err := strip(obj)
		if enforced && err == nil {
			spareOnce(pod.(*corev1.Pod))
		}
		return pod, err
	}))
	pods := factory.Core().V1().Pods()
	if err := controller.AddPodNodeNameIndexer(pods.Informer()); err != nil {
		return nil, fmt.Errorf("index pods by node: %w", err)
	}
	evicting, err := tainteviction.New(ctx, client, pods, factory.Core().V1().Nodes(), names.TaintEvictionController)
	if err != nil {
		return nil, fmt.Errorf("make controller of evictions: %w", err)
	}
	return &evictor{factory: factory, controller: evicting}, nil
}

// run evicts until ctx ends.
func (e *evictor) run(ctx context.Context) {
	e.factory.Start(ctx.Done())
	defer e.factory.Shutdown()
	e.controller.Run(ctx)
}

// spareOnce has a pod that must not run twice tolerate the loss of its node for ever. From a node
// that is only not ready it may be evicted if its successor waits for it. Of the tolerations that
// match a taint, the first counts.
func spareOnce(pod *corev1.Pod) {
	if !isOnce(pod) {
		return
	}
	spared := []corev1.Toleration{{Key: corev1.TaintNodeUnreachable, Operator: corev1.TolerationOpExists}}
	if !keepsName(pod) {
		spared = append(spared, corev1.Toleration{Key: corev1.TaintNodeNotReady, Operator: corev1.TolerationOpExists})
	}
	pod.Spec.Tolerations = append(spared, pod.Spec.Tolerations...)
}

// spareAway leaves of a Node its taints, but for those that would evict pods which are to
// wait for it, and those that are out of date: after a partition a Node that is ready still
// has the taints of the other side, until upstream's next look removes them.
func spareAway(obj any) (any, error) {
	node, ok := obj.(*corev1.Node)
	if !ok {
		return obj, nil
	}
	spared := &corev1.Node{ObjectMeta: stripMeta(&node.ObjectMeta), Spec: corev1.NodeSpec{Taints: node.Spec.Taints}}
	if hasTaint(node) || isReady(node) {
		spared.Spec.Taints = slices.DeleteFunc(slices.Clone(node.Spec.Taints), isOfHealth)
	}
	return spared, nil
}

// isOfHealth reports whether upstream's node controller evicts pods by the taint.
func isOfHealth(t corev1.Taint) bool {
	return t.Effect == corev1.TaintEffectNoExecute && (t.Key == corev1.TaintNodeUnreachable || t.Key == corev1.TaintNodeNotReady)
}

// isEvicted reports whether upstream has tainted the node because of its health.
func isEvicted(node *corev1.Node) bool { return slices.ContainsFunc(node.Spec.Taints, isOfHealth) }
