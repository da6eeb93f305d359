package api_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	policyv1 "k8s.io/api/policy/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/intstr"
	podutil "k8s.io/kubernetes/pkg/api/v1/pod"

	"github.com/mootkube/moot/sched"
	"github.com/mootkube/moot/sched/nodes"
	"github.com/mootkube/moot/sched/partition"
)

const rebalanceSpace = "rebalance"

// checkRebalance runs a tenure in which two Deployments have all replicas on one of two nodes. One is
// spread at once, the other when its disruption budget allows it. The test acts as the kubelets.
func checkRebalance(t *testing.T, p *plane, cfg sched.Config) {
	t.Helper()
	cfg.Node, cfg.RebalanceAfter = "a", time.Second
	cfg.Nodes = func() []nodes.Health {
		return []nodes.Health{{Name: "a", State: nodes.Alive}, {Name: "b", State: nodes.Alive}}
	}
	cfg.Component = &nodes.Component{
		Side:    func() nodes.Side { return nodes.Side{Primary: true} },
		Confirm: func(context.Context) error { return nil },
	}
	ctx, end := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- sched.Run(ctx, cfg) }()
	defer func() { end(); check(t, <-done) }()

	_, err := p.client.CoreV1().Namespaces().Create(ctx, &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: rebalanceSpace}}, metav1.CreateOptions{})
	check(t, err)
	addPoolNode(t, p, "a")
	budgets := p.client.PolicyV1().PodDisruptionBudgets(rebalanceSpace)
	_, err = budgets.Create(ctx, &policyv1.PodDisruptionBudget{
		ObjectMeta: metav1.ObjectMeta{Name: "guarded"},
		Spec:       policyv1.PodDisruptionBudgetSpec{MaxUnavailable: new(intstr.FromInt32(0)), Selector: &metav1.LabelSelector{MatchLabels: map[string]string{"app": "guarded"}}},
	}, metav1.CreateOptions{})
	check(t, err)
	deployInPool(t, p, "guarded") // its name is first, so it is tried first
	deployInPool(t, p, "web")
	for _, pod := range awaitPlaces(t, p, "guarded on a", "guarded on a", "web on a", "web on a") {
		patch := fmt.Appendf(nil, `{"metadata":{"annotations":{%q:"b"}}}`, partition.MovedFrom)
		_, err := p.client.CoreV1().Pods(rebalanceSpace).Patch(ctx, pod.Name, types.MergePatchType, patch, metav1.PatchOptions{})
		check(t, err)
	}
	addPoolNode(t, p, "b")
	awaitPlaces(t, p, "guarded on a, due", "guarded on a, due", "web on a", "web on b")
	check(t, budgets.Delete(ctx, "guarded", metav1.DeleteOptions{}))
	awaitPlaces(t, p, "guarded on a", "guarded on b", "web on a", "web on b")
	await(t, "an Event for each of the two moves", func(ctx context.Context) bool {
		events, err := p.client.CoreV1().Events(rebalanceSpace).List(ctx, metav1.ListOptions{FieldSelector: "reason=Rebalanced"})
		return err == nil && len(events.Items) == 2
	})
}

func addPoolNode(t *testing.T, p *plane, name string) {
	t.Helper()
	room := corev1.ResourceList{"cpu": resource.MustParse("8"), "memory": resource.MustParse("8Gi"), "pods": resource.MustParse("110")}
	_, err := p.client.CoreV1().Nodes().Create(t.Context(), &corev1.Node{
		ObjectMeta: metav1.ObjectMeta{Name: name, Labels: map[string]string{corev1.LabelHostname: name, "pool": rebalanceSpace}},
		Status: corev1.NodeStatus{Capacity: room, Allocatable: room, Conditions: []corev1.NodeCondition{
			{Type: corev1.NodeReady, Status: corev1.ConditionTrue, LastHeartbeatTime: metav1.Now()},
		}},
	}, metav1.CreateOptions{})
	check(t, err)
}

func deployInPool(t *testing.T, p *plane, name string) {
	t.Helper()
	labels := map[string]string{"app": name}
	_, err := p.client.AppsV1().Deployments(rebalanceSpace).Create(t.Context(), &appsv1.Deployment{
		ObjectMeta: metav1.ObjectMeta{Name: name},
		Spec: appsv1.DeploymentSpec{
			Replicas: new(int32(2)), Selector: &metav1.LabelSelector{MatchLabels: labels},
			Template: corev1.PodTemplateSpec{ObjectMeta: metav1.ObjectMeta{Labels: labels}, Spec: corev1.PodSpec{
				Containers: []corev1.Container{{Name: "c", Image: "none"}}, NodeSelector: map[string]string{"pool": rebalanceSpace},
			}},
		},
	}, metav1.CreateOptions{})
	check(t, err)
}

// awaitPlaces starts and stops pods as a kubelet would, until the ready pods are the wanted ones.
func awaitPlaces(t *testing.T, p *plane, want ...string) (pods []corev1.Pod) {
	t.Helper()
	client := p.client.CoreV1().Pods(rebalanceSpace)
	await(t, fmt.Sprintf("the pods %q", want), func(ctx context.Context) bool {
		list, err := client.List(ctx, metav1.ListOptions{})
		if err != nil {
			return false
		}
		pods = list.Items
		var got []string
		for _, pod := range pods {
			place := pod.Labels["app"] + " on " + pod.Spec.NodeName
			switch { // the next poll repeats a write that fails
			case pod.DeletionTimestamp != nil:
				_ = client.Delete(ctx, pod.Name, *metav1.NewDeleteOptions(0))
			case pod.Spec.NodeName == "":
			case !podutil.IsPodReady(&pod):
				pod.Status.Phase = corev1.PodRunning
				podutil.UpdatePodCondition(&pod.Status, &corev1.PodCondition{Type: corev1.PodReady, Status: corev1.ConditionTrue})
				_, _ = client.UpdateStatus(ctx, &pod, metav1.UpdateOptions{})
			case pod.Annotations[partition.MovedFrom] != "":
				got = append(got, place+", due")
			default:
				got = append(got, place)
			}
		}
		slices.Sort(got)
		return slices.Equal(got, want)
	})
	return pods
}
