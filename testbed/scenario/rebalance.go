package scenario

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// Rebalance crashes all nodes but the first, twice. When they are back, a Deployment must have two
// replicas on each node again. The first time its original pods still exist. The second time they
// are gone, as after a long outage, so the substitutes have to move, one at a time.
func (b *Bed) Rebalance(ctx context.Context) error {
	last := b.Nodes[0]
	rest, replicas := b.Others(last), 2*len(b.Nodes)
	if err := b.nodesOpen(ctx, last); err != nil {
		return err
	}
	s, err := b.space(ctx, "rebalance", last)
	if err != nil {
		return err
	}
	if err := s.deploy(ctx, last, "web", int32(replicas)); err != nil {
		return err
	}
	if _, err := s.awaitEven(ctx, last, b.Nodes, replicas); err != nil {
		return err
	}
	for _, originals := range []string{"kept", "deleted"} {
		if err := b.Crash(ctx, rest...); err != nil {
			return err
		}
		if _, err := s.awaitEven(ctx, last, []string{last}, replicas); err != nil {
			return err
		}
		if originals == "deleted" {
			if err := s.deletePodsOn(ctx, last, rest); err != nil {
				return err
			}
		}
		began := time.Now()
		if err := b.Start(ctx, rest...); err != nil {
			return err
		}
		fewest, err := s.awaitEven(ctx, last, b.Nodes, replicas)
		if err != nil {
			return err
		}
		b.Printf("originals %s: two replicas on each node %s after the start of %s; at least %d were ready throughout",
			originals, seconds(time.Since(began)), strings.Join(rest, ", "), fewest)
		if originals == "deleted" && fewest < replicas-1 {
			return fmt.Errorf("only %d of %d replicas were ready during the moves", fewest, replicas)
		}
		if err := errors.Join(b.waitConverged(ctx), b.nodesOpen(ctx, last)); err != nil {
			return err
		}
	}
	return s.end(ctx, last)
}

// awaitEven waits until the nodes have equal shares of web's replicas, all ready. It returns the
// lowest number of ready pods that it saw on them.
func (s *space) awaitEven(ctx context.Context, via string, nodes []string, replicas int) (fewest int, err error) {
	fewest = replicas
	err = s.eventually(ctx, "equal shares of web on "+strings.Join(nodes, ", "), func(ctx context.Context) error {
		pods, err := s.pods(ctx, via, "web")
		if err != nil {
			return err
		}
		on, total := map[string]int{}, 0
		for _, p := range pods {
			if ready(p) && slices.Contains(nodes, p.Spec.NodeName) {
				on[p.Spec.NodeName]++
				total++
			}
		}
		fewest = min(fewest, total)
		if slices.ContainsFunc(nodes, func(node string) bool { return on[node] != replicas/len(nodes) }) {
			return errors.New(describe(pods))
		}
		return nil
	})
	return fewest, err
}

// deletePodsOn deletes the pods on nodes that are off, without waiting for their kubelets.
func (s *space) deletePodsOn(ctx context.Context, via string, nodes []string) error {
	c, err := s.Client(via)
	if err != nil {
		return err
	}
	for _, node := range nodes {
		onNode := metav1.ListOptions{FieldSelector: "spec.nodeName=" + node}
		if err := c.CoreV1().Pods(s.name).DeleteCollection(ctx, *metav1.NewDeleteOptions(0), onNode); err != nil {
			return fmt.Errorf("delete the pods on %s: %w", node, err)
		}
	}
	return nil
}
