// Package security tests that keys rotate, backups restore, and strangers and removed machines stay out.
package security

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/mootkube/moot/testbed/cluster"
	"github.com/mootkube/moot/testbed/harness"
)

func TestMain(m *testing.M) { cluster.Main(m) }

func TestRotateAndRestore(t *testing.T) {
	cluster.Quick(t, 0, func(ctx context.Context, b *harness.Bed) error {
		if err := Rotate(ctx, b); err != nil {
			return err
		}
		return Restore(ctx, b, cluster.Flags.Full)
	})
}

func TestStranger(t *testing.T) {
	cluster.Quick(t, 0, func(ctx context.Context, b *harness.Bed) error {
		if err := Stranger(ctx, b, b.Nodes[cluster.Size(1, 0)], cluster.Size(6*time.Second, 30*time.Second), cluster.Flags.Full); err != nil {
			return err
		}
		from := b.Nodes[len(b.Nodes)-1]
		return harness.InTurn(ctx,
			func(ctx context.Context) error { return b.Stop(ctx, from) },
			func(ctx context.Context) error { return JoinRefused(ctx, b, from, b.Nodes[0]) },
			func(ctx context.Context) error { return b.Start(ctx, from) },
			b.WaitConverged)
	})
}

func TestRotateAll(t *testing.T) {
	cluster.Quick(t, 3, func(ctx context.Context, b *harness.Bed) error {
		for _, faults := range cluster.Size([]bool{true}, []bool{false, true}) {
			if err := RotateAll(ctx, b, faults); err != nil {
				return err
			}
		}
		return nil
	})
}

func TestRemoved(t *testing.T) {
	cluster.Full(t, harness.Options{Nodes: 3, Daemon: []string{"--pod-security=baseline"}}, func(ctx context.Context, b *harness.Bed) error {
		return errors.Join(PodSecurity(ctx, b), Removed(ctx, b))
	})
}
