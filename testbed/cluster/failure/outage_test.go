package failure

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/mootkube/moot/testbed/harness"
)

// Outage crashes nodes in the given order until one is left. An empty name means the current
// leader. The last node must serve kubectl and run a new Deployment. Then all nodes start again,
// and no acknowledged write may be missing.
func Outage(ctx context.Context, b *harness.Bed, order []string) error {
	s, err := b.NewSpace(ctx, "outage", b.Nodes[0])
	if err != nil {
		return err
	}
	log := harness.NewLedger()
	write := func(nodes []string, when string) error {
		for _, node := range nodes {
			name := fmt.Sprintf("%s-%s", when, node)
			if err := writeOnce(ctx, s, log, node, name); err != nil {
				return err
			}
		}
		return nil
	}
	if err := write(b.Nodes, "before"); err != nil {
		return err
	}
	if err := s.Deploy(ctx, b.Nodes[0], "kept", 2); err != nil {
		return err
	}
	if err := s.Settle(ctx, b.Nodes[0], "kept", b.Nodes); err != nil {
		return err
	}
	left := b.Nodes
	var crashed []string
	for i, victim := range order {
		if victim == "" {
			if victim, err = b.OneLeader(ctx, left); err != nil {
				return err
			}
		}
		if err := b.Crash(ctx, victim); err != nil {
			return err
		}
		crashed = append(crashed, victim)
		left = b.Others(crashed...)
		if err := write(left, fmt.Sprintf("after-%d", i+1)); err != nil {
			return err
		}
	}
	if err := soleSurvivor(ctx, s, left[0], crashed); err != nil {
		return err
	}
	if err := write(left, "alone"); err != nil {
		return err
	}
	began := time.Now()
	if err := b.Start(ctx, crashed...); err != nil {
		return err
	}
	if err := b.WaitConverged(ctx); err != nil {
		return err
	}
	b.Printf("started again: one cluster, equal digests after %s", harness.Seconds(time.Since(began)))
	if err := log.Check(ctx, s, b.Nodes); err != nil {
		return err
	}
	for _, node := range b.Nodes {
		for _, name := range []string{"kept", "new"} {
			if err := s.Settle(ctx, node, name, b.Nodes); err != nil {
				return err
			}
		}
	}
	return s.End(ctx, left[0])
}

// writeOnce creates an object through a node and records it in the ledger. It retries while the
// node's API recovers from the loss of another node.
func writeOnce(ctx context.Context, s *harness.Space, log *harness.Ledger, node, name string) error {
	err := s.Eventually(ctx, "a write through "+node, func(ctx context.Context) error {
		err := s.Config(ctx, node, name, map[string]string{"word": "kept by " + node})
		if harness.Exists(err) {
			return nil
		}
		return err
	})
	if err == nil {
		log.Field(name, "word", "kept by "+node)
	}
	return err
}

// soleSurvivor tests kubectl and a new Deployment on the last node.
func soleSurvivor(ctx context.Context, s *harness.Space, node string, crashed []string) error {
	began := time.Now()
	err := s.Eventually(ctx, "kubectl on "+node, func(ctx context.Context) error {
		out, err := s.Kubectl(ctx, node, "get", "nodes", "-o", "name")
		if err == nil && len(strings.Fields(out)) != len(s.Nodes) {
			err = fmt.Errorf("nodes: %s", out)
		}
		return err
	})
	if err != nil {
		return err
	}
	s.Printf("%s crashed: %s alone answered kubectl after %s", strings.Join(crashed, ", "), node, harness.Seconds(time.Since(began)))
	began = time.Now()
	err = s.Eventually(ctx, "a new deployment on "+node, func(ctx context.Context) error {
		return s.Deploy(ctx, node, "new", 1)
	})
	if err != nil {
		return err
	}
	if err := s.Settle(ctx, node, "new", []string{node}); err != nil {
		return err
	}
	s.Printf("and ran a new Deployment %s after it was created", harness.Seconds(time.Since(began)))
	return s.Usage(ctx, []string{node})
}
