package shutdown

import (
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/sets"
	podutil "k8s.io/kubernetes/pkg/api/v1/pod"

	"github.com/mootkube/moot/sched/partition"
)

const (
	lookEvery = 250 * time.Millisecond
	// quietFor is how long pods keep running after their endpoints are gone, so that all nodes and
	// ingress controllers can follow.
	quietFor = 2 * time.Second
	// unreadyReason is the reason of a pod's Ready condition.
	unreadyReason = "NodeShuttingDown"
	parallelCalls = 16
)

// withdraw takes this node's pods out of their Services, and returns when clients have had time to
// notice. A Service's last pods stay in it, and withdraw waits for their substitutes.
func (c Config) withdraw(ctx context.Context) error {
	tick := time.NewTicker(lookEvery)
	defer tick.Stop()
	for busySince := time.Now(); ; {
		busy, err := c.withdrawOnce(ctx)
		if busy || err != nil {
			busySince = time.Now()
		} else if c.Alone || time.Since(busySince) >= quietFor {
			return nil
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return errors.Join(errors.New("some Services still depend on this node"), err)
		}
	}
}

func (c Config) withdrawOnce(ctx context.Context) (busy bool, err error) {
	pods, err := c.pods(ctx)
	if err != nil {
		return false, err
	}
	namespaces := sets.New[string]()
	for i := range pods {
		namespaces.Insert(pods[i].Namespace)
	}
	var endpoints []discoveryv1.EndpointSlice
	for namespace := range namespaces {
		list, err := c.Client.DiscoveryV1().EndpointSlices(namespace).List(ctx, metav1.ListOptions{
			LabelSelector: discoveryv1.LabelManagedBy + "=endpointslice-controller.k8s.io", // others may not follow readiness
		})
		if err != nil {
			return false, fmt.Errorf("list endpoints: %w", err)
		}
		endpoints = append(endpoints, list.Items...)
	}
	spare, serving, awaited := sortPods(c.Node, pods, endpoints)
	return !c.Alone && (serving || awaited), c.markUnready(ctx, spare)
}

// sortPods returns the node's pods that no Service depends on. serving is set if one of them is
// still an endpoint, and awaited if one of the other pods is getting a substitute.
func sortPods(node string, pods []corev1.Pod, endpoints []discoveryv1.EndpointSlice) (spare []corev1.Pod, serving, awaited bool) {
	services := map[types.UID][]types.NamespacedName{} // of the pods on this node
	elsewhere := sets.New[types.NamespacedName]()
	for i := range endpoints {
		service := types.NamespacedName{Namespace: endpoints[i].Namespace, Name: endpoints[i].Labels[discoveryv1.LabelServiceName]}
		for _, e := range endpoints[i].Endpoints {
			switch {
			case e.NodeName == nil || e.TargetRef == nil || !isTrue(e.Conditions.Serving):
			case *e.NodeName == node:
				services[e.TargetRef.UID] = append(services[e.TargetRef.UID], service)
			case !isTrue(e.Conditions.Terminating):
				elsewhere.Insert(service)
			}
		}
	}
	for _, pod := range pods {
		if elsewhere.HasAll(services[pod.UID]...) {
			spare = append(spare, pod)
			serving = serving || len(services[pod.UID]) > 0
		} else if _, has := pod.Annotations[partition.Substituted]; has {
			awaited = true
		}
	}
	return spare, serving, awaited
}

func isTrue(b *bool) bool { return b != nil && *b }

// markUnready sets the Ready condition of running pods to false. It also replaces the leader's
// reason for that, because the leader may take its own verdict back.
func (c Config) markUnready(ctx context.Context, pods []corev1.Pod) error {
	var group errgroup.Group
	group.SetLimit(parallelCalls)
	for _, pod := range pods {
		_, ready := podutil.GetPodCondition(&pod.Status, corev1.PodReady)
		if pod.Status.Phase != corev1.PodRunning || ready == nil || ready.Status == corev1.ConditionFalse && ready.Reason == unreadyReason {
			continue
		}
		patch := fmt.Appendf(nil, `{"metadata":{"uid":%q},"status":{"conditions":[{"type":"Ready","status":"False","reason":%q,"message":"The node is shutting down.","lastTransitionTime":%q}]}}`,
			pod.UID, unreadyReason, time.Now().UTC().Format(time.RFC3339))
		group.Go(func() error {
			_, err := c.Client.CoreV1().Pods(pod.Namespace).Patch(ctx, pod.Name, types.StrategicMergePatchType, patch, metav1.PatchOptions{}, "status")
			if err != nil && !apierrors.IsNotFound(err) {
				return fmt.Errorf("mark pod %s/%s as not ready: %w", pod.Namespace, pod.Name, err)
			}
			return nil
		})
	}
	return group.Wait()
}
