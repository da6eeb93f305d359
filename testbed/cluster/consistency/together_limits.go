package consistency

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	corev1 "k8s.io/api/core/v1"
	policyv1 "k8s.io/api/policy/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"

	"github.com/mootkube/moot/testbed/harness"
)

const (
	quotaRounds  = 60
	quotaLimit   = 10
	quotaCreates = 15 // at once

	evictionRounds     = 40
	budgetPods         = 6 // all of them evicted at once
	budgetMinAvailable = 4
)

// quotas repeatedly creates more objects at once than a quota allows.
func (o *observers) quotas(ctx context.Context) error {
	exceeded, created := 0, 0
	for range quotaRounds {
		n, err := o.fillQuota(ctx)
		if err != nil {
			return err
		}
		created += n
		if n > quotaLimit {
			exceeded++
		}
	}
	o.Printf("%d quotas of %d objects, %d creates at once through %d nodes for each: %d objects in all, %d quotas exceeded",
		quotaRounds, quotaLimit, quotaCreates, len(o.Nodes), created, exceeded)
	if exceeded > 0 || created == 0 {
		return fmt.Errorf("%d of %d quotas exceeded, %d objects", exceeded, quotaRounds, created)
	}
	return nil
}

// fillQuota returns the final number of objects under a new quota. It uses a separate namespace and
// deletes nothing there. After a delete, the quota controller recounts and may miss a recent
// create, even with a single etcd.
func (o *observers) fillQuota(ctx context.Context) (int, error) {
	s, err := o.NewSpace(ctx, "quota", o.Nodes[0])
	if err != nil {
		return 0, err
	}
	_, err = o.apis[o.Nodes[0]].CoreV1().ResourceQuotas(s.Name).Create(ctx, &corev1.ResourceQuota{
		ObjectMeta: metav1.ObjectMeta{Name: "quota"},
		Spec: corev1.ResourceQuotaSpec{Hard: corev1.ResourceList{
			corev1.ResourceSecrets:  *resource.NewQuantity(quotaLimit, resource.DecimalSI),
			corev1.ResourceServices: resource.Quantity{},
		}},
	}, metav1.CreateOptions{})
	if err != nil {
		return 0, fmt.Errorf("create a quota: %w", err)
	}
	// An API server enforces the quota once it refuses a Service.
	for _, node := range o.Nodes {
		if err := o.Every(ctx, 20*time.Millisecond, "the quota on "+node, func(ctx context.Context) error {
			_, err := o.apis[node].CoreV1().Services(s.Name).Create(ctx, &corev1.Service{
				ObjectMeta: metav1.ObjectMeta{Name: "refused"}, Spec: corev1.ServiceSpec{Ports: []corev1.ServicePort{{Port: 80}}},
			}, metav1.CreateOptions{DryRun: []string{metav1.DryRunAll}})
			if apierrors.IsForbidden(err) {
				return nil
			}
			return errors.Join(errors.New("a Service is not refused"), err)
		}); err != nil {
			return 0, err
		}
	}
	var created atomic.Int64
	atOnce(quotaCreates, func(i int) {
		if _, err := o.apis[o.node(i)].CoreV1().Secrets(s.Name).Create(ctx, &corev1.Secret{
			ObjectMeta: metav1.ObjectMeta{Name: fmt.Sprintf("secret-%d", i)},
		}, metav1.CreateOptions{}); err == nil {
			created.Add(1)
		}
	})
	all, err := o.apis[o.Nodes[0]].CoreV1().Secrets(s.Name).List(ctx, metav1.ListOptions{})
	if err != nil {
		return 0, fmt.Errorf("list what was created: %w", err)
	}
	return max(len(all.Items), int(created.Load())), s.End(ctx, o.Nodes[0])
}

// evictions repeatedly evicts all pods at once, while a disruption budget allows only some
// evictions. Nothing replaces the pods meanwhile, so the final count is also the minimum.
func (o *observers) evictions(ctx context.Context) error {
	labels := map[string]string{"app": "guarded"}
	budgets := o.apis[o.Nodes[0]].PolicyV1().PodDisruptionBudgets(o.Name)
	stay := intstr.FromInt32(budgetMinAvailable)
	if _, err := budgets.Create(ctx, &policyv1.PodDisruptionBudget{
		ObjectMeta: metav1.ObjectMeta{Name: "guarded"},
		Spec:       policyv1.PodDisruptionBudgetSpec{MinAvailable: &stay, Selector: &metav1.LabelSelector{MatchLabels: labels}},
	}, metav1.CreateOptions{}); err != nil {
		return fmt.Errorf("create a budget: %w", err)
	}
	evicted, violated := 0, 0
	for round := range evictionRounds {
		if err := o.startMissingPods(ctx, round, labels); err != nil {
			return err
		}
		if err := o.Eventually(ctx, "a budget that allows evictions", func(ctx context.Context) error {
			b, err := budgets.Get(ctx, "guarded", metav1.GetOptions{})
			if err == nil && (b.Status.CurrentHealthy != budgetPods || b.Status.DisruptionsAllowed != budgetPods-budgetMinAvailable) {
				err = fmt.Errorf("its status is %+v", b.Status)
			}
			return err
		}); err != nil {
			return err
		}
		gone, err := o.evictAll(ctx)
		if err != nil {
			return err
		}
		evicted += gone
		if gone > budgetPods-budgetMinAvailable {
			violated++
		}
	}
	o.Printf("%d times %d evictions at once through %d nodes, where a budget allows %d: %d pods evicted, %d times too many",
		evictionRounds, budgetPods, len(o.Nodes), budgetPods-budgetMinAvailable, evicted, violated)
	if violated > 0 || evicted == 0 {
		return fmt.Errorf("%d of %d times fewer than %d pods were left, %d evicted", violated, evictionRounds, budgetMinAvailable, evicted)
	}
	return nil
}

// evictAll tries to evict all pods at once and returns how many were evicted.
func (o *observers) evictAll(ctx context.Context) (int, error) {
	pods, err := o.Pods(ctx, o.Nodes[0], "guarded")
	if err != nil {
		return 0, err
	}
	errs := make([]error, len(pods))
	atOnce(len(pods), func(i int) {
		err := o.apis[o.node(i)].PolicyV1().Evictions(o.Name).Evict(ctx, &policyv1.Eviction{
			ObjectMeta: metav1.ObjectMeta{Name: pods[i].Name, Namespace: o.Name},
		})
		if !apierrors.IsTooManyRequests(err) { // the budget's refusal
			errs[i] = err
		}
	})
	left, err := o.Pods(ctx, o.Nodes[0], "guarded")
	return len(pods) - len(left), errors.Join(append(errs, err)...)
}

// startMissingPods starts the pods that are missing.
func (o *observers) startMissingPods(ctx context.Context, round int, labels map[string]string) error {
	there, err := o.Pods(ctx, o.Nodes[0], "guarded")
	if err != nil {
		return err
	}
	template := harness.Deployment("guarded", labels, 0).Spec.Template
	template.Spec.Containers[0].ReadinessProbe = nil // ready as soon as it runs, and until it is evicted
	for i := range budgetPods - len(there) {
		pod := &corev1.Pod{ObjectMeta: *template.ObjectMeta.DeepCopy(), Spec: template.Spec}
		pod.Name = fmt.Sprintf("guarded-%d-%d", round, i)
		if _, err := o.apis[o.Nodes[0]].CoreV1().Pods(o.Name).Create(ctx, pod, metav1.CreateOptions{}); err != nil {
			return fmt.Errorf("start %s: %w", pod.Name, err)
		}
	}
	return nil
}
