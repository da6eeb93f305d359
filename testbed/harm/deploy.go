package harm

import (
	"context"
	"fmt"
	"net"
	"slices"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"

	"github.com/mootkube/moot/testbed/harness"
)

// deployment is one copy of all workloads, in its own namespace.
type deployment struct {
	bed       *harness.Bed
	namespace string
	workloads []workload
	nodes     map[Role]string
	api       map[Role]kubernetes.Interface
	services  map[string]string // address and port, by workload
	used      bool              // a fault has restarted or replaced some of its pods
}

// newDeployment assigns the roles. It creates nothing.
func newDeployment(b *harness.Bed, namespace, leader string) (*deployment, error) {
	d := &deployment{
		bed: b, namespace: namespace, workloads: workloads(len(b.Nodes)),
		nodes: map[Role]string{}, api: map[Role]kubernetes.Interface{}, services: map[string]string{},
	}
	names := append([]string{leader}, b.Others(leader)...)
	for i, r := range roles(len(b.Nodes)) {
		api, err := b.Client(names[i])
		if err != nil {
			return nil, err
		}
		d.nodes[r], d.api[r] = names[i], api
	}
	return d, nil
}

// create creates the namespace and the workloads.
func (d *deployment) create(ctx context.Context, localClass string) error {
	core := d.api[Leader].CoreV1()
	if err := create(ctx, core.Namespaces(), &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: d.namespace}}); err != nil {
		return err
	}
	err := eventually(ctx, "wait for the default service account", func(ctx context.Context) error {
		_, err := core.ServiceAccounts(d.namespace).Get(ctx, "default", metav1.GetOptions{})
		return err
	})
	if err != nil {
		return err
	}
	for _, w := range d.workloads {
		if err := d.createVolume(ctx, w, localClass); err != nil {
			return err
		}
	}
	for _, w := range d.workloads {
		if err := d.createWorkload(ctx, w); err != nil {
			return err
		}
		if err := create(ctx, core.Services(d.namespace), w.service()); err != nil {
			return err
		}
		service, err := core.Services(d.namespace).Get(ctx, w.name, metav1.GetOptions{})
		if err != nil {
			return err
		}
		d.services[w.name] = net.JoinHostPort(service.Spec.ClusterIP, "80")
	}
	return nil
}

func (d *deployment) createVolume(ctx context.Context, w workload, localClass string) error {
	if w.volume == "" {
		return nil
	}
	core := d.api[Leader].CoreV1()
	claim, pv := w.storage(d.namespace, d.nodes[Follower], localClass)
	if pv != nil {
		if err := create(ctx, core.PersistentVolumes(), pv); err != nil {
			return err
		}
	}
	return create(ctx, core.PersistentVolumeClaims(d.namespace), claim)
}

func (d *deployment) createWorkload(ctx context.Context, w workload) error {
	api, meta := d.api[Leader], metav1.ObjectMeta{Name: w.name, Labels: w.labels()}
	pod, selector, replicas := w.template(d.nodes), &metav1.LabelSelector{MatchLabels: w.labels()}, new(int32(len(w.on)))
	switch w.kind {
	case kindStatefulSet:
		return create(ctx, api.AppsV1().StatefulSets(d.namespace), &appsv1.StatefulSet{ObjectMeta: meta, Spec: appsv1.StatefulSetSpec{
			Replicas: replicas, Selector: selector, Template: pod, PodManagementPolicy: appsv1.ParallelPodManagement,
		}})
	case kindJob:
		return create(ctx, api.BatchV1().Jobs(d.namespace), &batchv1.Job{ObjectMeta: meta, Spec: batchv1.JobSpec{Template: pod}})
	case kindDaemonSet:
		return create(ctx, api.AppsV1().DaemonSets(d.namespace), &appsv1.DaemonSet{ObjectMeta: meta, Spec: appsv1.DaemonSetSpec{Selector: selector, Template: pod}})
	case kindPod:
		return create(ctx, api.CoreV1().Pods(d.namespace), &corev1.Pod{ObjectMeta: meta, Spec: pod.Spec})
	default:
		spec := appsv1.DeploymentSpec{Replicas: replicas, Selector: selector, Template: pod}
		if w.volume != "" {
			spec.Strategy.Type = appsv1.RecreateDeploymentStrategyType
		}
		return create(ctx, api.AppsV1().Deployments(d.namespace), &appsv1.Deployment{ObjectMeta: meta, Spec: spec})
	}
}

type creator[T metav1.Object] interface {
	Create(context.Context, T, metav1.CreateOptions) (T, error)
}

// create retries, because the API may still be recovering from the previous cell.
func create[T metav1.Object](ctx context.Context, api creator[T], object T) error {
	return eventually(ctx, "create "+object.GetName(), func(ctx context.Context) error {
		if _, err := api.Create(ctx, object, metav1.CreateOptions{}); !apierrors.IsAlreadyExists(err) {
			return err
		}
		return nil
	})
}

// remove starts to delete the workloads.
func (d *deployment) remove(ctx context.Context) error {
	return eventually(ctx, "delete namespace "+d.namespace, func(ctx context.Context) error {
		if err := d.api[Leader].CoreV1().Namespaces().Delete(ctx, d.namespace, metav1.DeleteOptions{}); !apierrors.IsNotFound(err) {
			return err
		}
		return nil
	})
}

// pods returns the workloads' unfinished pods, as one node's API has them.
func (d *deployment) pods(ctx context.Context, via Role) (podSet, error) {
	list, err := d.api[via].CoreV1().Pods(d.namespace).List(ctx, metav1.ListOptions{LabelSelector: appLabel})
	if err != nil {
		return nil, err
	}
	return newPodSet(list.Items), nil
}

// awaitReady waits until all pods are ready, and checks that they are on the intended nodes.
func (d *deployment) awaitReady(ctx context.Context) (pods podSet, err error) {
	err = eventually(ctx, "start the workloads", func(ctx context.Context) (err error) {
		if pods, err = d.pods(ctx, Leader); err != nil {
			return err
		}
		for _, w := range d.workloads {
			if !pods.complete(w) {
				return fmt.Errorf("%s has the pods %v", w.name, pods[w.name])
			}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	for _, w := range d.workloads {
		var got, want []string
		for i, p := range pods[w.name] {
			got, want = append(got, p.node), append(want, d.nodes[w.on[i]])
		}
		slices.Sort(got)
		slices.Sort(want)
		if !slices.Equal(got, want) {
			return nil, fmt.Errorf("%s runs on %v instead of %v", w.name, got, want)
		}
	}
	return pods, nil
}

// awaitGone waits until the pods are gone after remove.
func (d *deployment) awaitGone(ctx context.Context) error {
	return eventually(ctx, "remove the earlier workloads", func(ctx context.Context) error {
		pods, err := d.pods(ctx, Leader)
		if err == nil && len(pods) > 0 {
			err = fmt.Errorf("there are still the pods %v", pods)
		}
		return err
	})
}

// patience bounds each wait for a condition.
const patience = 3 * time.Minute

// eventually retries until try succeeds or patience runs out.
func eventually(ctx context.Context, what string, try func(context.Context) error) error {
	for deadline := time.Now().Add(patience); ; {
		one, cancel := context.WithTimeout(ctx, 30*time.Second)
		err := try(one)
		cancel()
		if err == nil {
			return nil
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("%s: not within %s: %w", what, patience, err)
		}
		select {
		case <-time.After(500 * time.Millisecond):
		case <-ctx.Done():
			return fmt.Errorf("%s: %w: %w", what, ctx.Err(), err)
		}
	}
}
