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

// evictor runs upstream's controller that deletes pods from nodes with NoExecute taints. It runs
// separately from the other controllers because it gets filtered objects. If a node's pods must
// wait, the evictor does not see the node's health taints until the wait ends. Pods that must not
// run twice appear to tolerate these taints, because [nodeController] replaces them.
type evictor struct {
	factory    informers.SharedInformerFactory
	controller *tainteviction.Controller
}

// newEvictor creates an evictor. enforced is true if partition policies are enforced.
func newEvictor(ctx context.Context, client kubernetes.Interface, enforced bool) (*evictor, error) {
	factory := informers.NewSharedInformerFactoryWithOptions(client, 0, informers.WithTransform(func(obj any) (any, error) {
		if _, isPod := obj.(*corev1.Pod); !isPod {
			return hideHealthTaints(obj)
		}
		pod, err := strip(obj)
		if enforced && err == nil {
			tolerateNodeLoss(pod.(*corev1.Pod))
		}
		return pod, err
	}))
	pods := factory.Core().V1().Pods()
	if err := controller.AddPodNodeNameIndexer(pods.Informer()); err != nil {
		return nil, fmt.Errorf("index pods by node: %w", err)
	}
	evicting, err := tainteviction.New(ctx, client, pods, factory.Core().V1().Nodes(), names.TaintEvictionController)
	if err != nil {
		return nil, fmt.Errorf("create eviction controller: %w", err)
	}
	return &evictor{factory: factory, controller: evicting}, nil
}

// run evicts until ctx ends.
func (e *evictor) run(ctx context.Context) {
	e.factory.Start(ctx.Done())
	defer e.factory.Shutdown()
	e.controller.Run(ctx)
}

// tolerateNodeLoss makes a pod that must not run twice tolerate the loss of its node forever. The
// pod may still be evicted from a node that is only not ready, if its successor waits for it. The
// tolerations are prepended because the first match counts.
func tolerateNodeLoss(pod *corev1.Pod) {
	if !isOnce(pod) {
		return
	}
	spared := []corev1.Toleration{{Key: corev1.TaintNodeUnreachable, Operator: corev1.TolerationOpExists}}
	if !keepsName(pod) {
		spared = append(spared, corev1.Toleration{Key: corev1.TaintNodeNotReady, Operator: corev1.TolerationOpExists})
	}
	pod.Spec.Tolerations = append(spared, pod.Spec.Tolerations...)
}

// hideHealthTaints reduces a Node to its taints. It drops the health taints if the node's pods must
// wait, or if the taints are outdated: after a partition, a ready Node keeps the other side's
// taints until upstream's controller removes them.
func hideHealthTaints(obj any) (any, error) {
	node, ok := obj.(*corev1.Node)
	if !ok {
		return obj, nil
	}
	spared := &corev1.Node{ObjectMeta: stripMeta(&node.ObjectMeta), Spec: corev1.NodeSpec{Taints: node.Spec.Taints}}
	if hasAwayTaint(node) || isReady(node) {
		spared.Spec.Taints = slices.DeleteFunc(slices.Clone(node.Spec.Taints), isHealthTaint)
	}
	return spared, nil
}

// isHealthTaint reports whether upstream's node controller uses the taint to evict pods.
func isHealthTaint(t corev1.Taint) bool {
	return t.Effect == corev1.TaintEffectNoExecute && (t.Key == corev1.TaintNodeUnreachable || t.Key == corev1.TaintNodeNotReady)
}

// isEvicted reports whether upstream has tainted the node because of its health.
func isEvicted(node *corev1.Node) bool { return slices.ContainsFunc(node.Spec.Taints, isHealthTaint) }
