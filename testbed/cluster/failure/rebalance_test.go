package failure

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/mootkube/moot/testbed/harness"
)

// Rebalance crashes all nodes but the first, twice. When they are back, a Deployment must have two
// replicas on each node again. The first time its original pods still exist. The second time they
// are gone, as after a long outage, so the substitutes have to move, one at a time.
func Rebalance(ctx context.Context, b *harness.Bed) error {
	last := b.Nodes[0]
	rest, replicas := b.Others(last), 2*len(b.Nodes)
	if err := b.NodesOpen(ctx, last); err != nil {
		return err
	}
	s, err := b.NewSpace(ctx, "rebalance", last)
	if err != nil {
		return err
	}
	if err := s.Deploy(ctx, last, "web", int32(replicas)); err != nil {
		return err
	}
	if _, err := awaitEven(ctx, s, last, b.Nodes, replicas); err != nil {
		return err
	}
	for _, originals := range []string{"kept", "deleted"} {
		if err := b.Crash(ctx, rest...); err != nil {
			return err
		}
		if _, err := awaitEven(ctx, s, last, []string{last}, replicas); err != nil {
			return err
		}
		if originals == "deleted" {
			if err := deletePodsOn(ctx, s, last, rest); err != nil {
				return err
			}
		}
		began := time.Now()
		if err := b.Start(ctx, rest...); err != nil {
			return err
		}
		fewest, err := awaitEven(ctx, s, last, b.Nodes, replicas)
		if err != nil {
			return err
		}
		b.Printf("originals %s: two replicas on each node %s after the start of %s; at least %d were ready throughout",
			originals, harness.Seconds(time.Since(began)), strings.Join(rest, ", "), fewest)
		if originals == "deleted" && fewest < replicas-1 {
			return fmt.Errorf("only %d of %d replicas were ready during the moves", fewest, replicas)
		}
		if err := errors.Join(b.WaitConverged(ctx), b.NodesOpen(ctx, last)); err != nil {
			return err
		}
	}
	return s.End(ctx, last)
}

// awaitEven waits until the nodes have equal shares of web's replicas, all ready. It returns the
// lowest number of ready pods that it saw on them.
func awaitEven(ctx context.Context, s *harness.Space, via string, nodes []string, replicas int) (fewest int, err error) {
	fewest = replicas
	err = s.Eventually(ctx, "equal shares of web on "+strings.Join(nodes, ", "), func(ctx context.Context) error {
		pods, err := s.Pods(ctx, via, "web")
		if err != nil {
			return err
		}
		on, total := map[string]int{}, 0
		for _, p := range pods {
			if harness.Ready(p) && slices.Contains(nodes, p.Spec.NodeName) {
				on[p.Spec.NodeName]++
				total++
			}
		}
		fewest = min(fewest, total)
		if slices.ContainsFunc(nodes, func(node string) bool { return on[node] != replicas/len(nodes) }) {
			return errors.New(harness.Describe(pods))
		}
		return nil
	})
	return fewest, err
}

// deletePodsOn deletes the pods on nodes that are off, without waiting for their kubelets.
func deletePodsOn(ctx context.Context, s *harness.Space, via string, nodes []string) error {
	c, err := s.Client(via)
	if err != nil {
		return err
	}
	for _, node := range nodes {
		onNode := metav1.ListOptions{FieldSelector: "spec.nodeName=" + node}
		if err := c.CoreV1().Pods(s.Name).DeleteCollection(ctx, *metav1.NewDeleteOptions(0), onNode); err != nil {
			return fmt.Errorf("delete the pods on %s: %w", node, err)
		}
	}
	return nil
}
