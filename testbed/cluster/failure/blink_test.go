package failure

import (
	"context"
	"fmt"
	"maps"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/mootkube/moot/testbed/harness"
)

// Blink pauses a node briefly, and stops and restarts a daemon. No pod may move, be recreated or
// restart.
func Blink(ctx context.Context, b *harness.Bed, pause, watchFor time.Duration) error {
	s, err := b.NewSpace(ctx, "blink", b.Nodes[0])
	if err != nil {
		return err
	}
	if err := s.Deploy(ctx, b.Nodes[0], "web", int32(len(b.Nodes))); err != nil {
		return err
	}
	if err := s.Settle(ctx, b.Nodes[0], "web", b.Nodes); err != nil {
		return err
	}
	before, err := s.Pods(ctx, b.Nodes[0], "web")
	if err != nil {
		return err
	}
	same := func(ctx context.Context) error {
		for _, node := range b.Nodes {
			var now []corev1.Pod
			if err := s.Eventually(ctx, "the pods on "+node, func(ctx context.Context) (err error) {
				now, err = s.Pods(ctx, node, "web")
				return err
			}); err != nil {
				return err
			}
			if !maps.Equal(uids(now), uids(before)) {
				return fmt.Errorf("on %s the pods are %v, were %v", node, uids(now), uids(before))
			}
		}
		return nil
	}
	stopped, paused := b.Nodes[len(b.Nodes)-1], b.Nodes[1%len(b.Nodes)]
	steps := []struct {
		what string
		do   func() error
	}{
		{"pause of " + paused + " for " + harness.Seconds(pause), func() error {
			if err := b.Pause(ctx, paused); err != nil {
				return err
			}
			select {
			case <-time.After(pause):
			case <-ctx.Done():
			}
			return b.Resume(ctx, paused)
		}},
		{"SIGTERM and start of " + stopped, func() error {
			if err := b.Stop(ctx, stopped); err != nil {
				return err
			}
			return b.Start(ctx, stopped)
		}},
	}
	for _, step := range steps {
		began := time.Now()
		if err := step.do(); err != nil {
			return fmt.Errorf("%s: %w", step.what, err)
		}
		took := time.Since(began)
		if err := b.WaitOneCluster(ctx, b.Nodes); err != nil {
			return fmt.Errorf("%s: %w", step.what, err)
		}
		if err := b.Holds(ctx, watchFor, "after "+step.what, same); err != nil {
			return err
		}
		b.Printf("%s, %s: the same %d pods on the same nodes for %s after", step.what, harness.Seconds(took), len(before), harness.Seconds(watchFor))
	}
	return s.End(ctx, b.Nodes[0])
}
