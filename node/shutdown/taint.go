package shutdown

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	coreinformers "k8s.io/client-go/informers/core/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/cache"
	"k8s.io/client-go/util/retry"

	"github.com/mootkube/moot/gossip/wake"
	"github.com/mootkube/moot/node/net/announce"
	"github.com/mootkube/moot/sched/partition"
)

const untaintRetry = time.Second

func isOurs(t corev1.Taint) bool { return t.Key == partition.TaintShuttingDown }

// taint makes the leader start substitutes, and the other nodes announce this node's LoadBalancer
// addresses.
func (c Config) taint(ctx context.Context) error {
	return updateNode(ctx, c.Client, c.Node, func(node *corev1.Node) {
		node.Spec.Taints = append(slices.DeleteFunc(node.Spec.Taints, isOurs),
			corev1.Taint{Key: partition.TaintShuttingDown, Effect: corev1.TaintEffectNoSchedule})
		delete(node.Annotations, announce.ReadyAnnotation)
	})
}

func updateNode(ctx context.Context, client kubernetes.Interface, name string, change func(*corev1.Node)) error {
	err := retry.RetryOnConflict(retry.DefaultRetry, func() error {
		node, err := client.CoreV1().Nodes().Get(ctx, name, metav1.GetOptions{})
		if err != nil {
			return err
		}
		change(node)
		_, err = client.CoreV1().Nodes().Update(ctx, node, metav1.UpdateOptions{})
		return err
	})
	if err != nil {
		return fmt.Errorf("update node %s: %w", name, err)
	}
	return nil
}

// Untaint removes the taint of an earlier shutdown until ctx ends. Once is not enough: if the node
// boots on its own, the merge may bring the taint back.
func Untaint(ctx context.Context, client kubernetes.Interface, name string, log *slog.Logger) error {
	nodes := coreinformers.NewFilteredNodeInformer(client, 0, nil, func(o *metav1.ListOptions) { o.FieldSelector = "metadata.name=" + name })
	tainted := wake.New()
	look := func(obj any) {
		if node, ok := obj.(*corev1.Node); ok && slices.ContainsFunc(node.Spec.Taints, isOurs) {
			tainted.Fire()
		}
	}
	if _, err := nodes.AddEventHandler(cache.ResourceEventHandlerFuncs{AddFunc: look, UpdateFunc: func(_, obj any) { look(obj) }}); err != nil {
		return fmt.Errorf("watch node %s: %w", name, err)
	}
	var running sync.WaitGroup
	defer running.Wait()
	running.Go(func() { nodes.RunWithContext(ctx) })
	var again <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tainted:
		case <-again:
		}
		err := updateNode(ctx, client, name, func(node *corev1.Node) { node.Spec.Taints = slices.DeleteFunc(node.Spec.Taints, isOurs) })
		if err == nil {
			again = nil
			continue
		}
		if again == nil && ctx.Err() == nil {
			log.Warn("could not remove the taint of the last shutdown; retrying", "err", err)
		}
		again = time.After(untaintRetry)
	}
}
