// Package replication tests that changes and clients move between connected nodes.
package replication

import (
	"context"
	"testing"
	"time"

	"github.com/mootkube/moot/testbed/cluster"
	"github.com/mootkube/moot/testbed/harness"
)

func TestMain(m *testing.M) { cluster.Main(m) }

func TestWatch(t *testing.T) {
	cluster.Quick(t, 0, func(ctx context.Context, b *harness.Bed) error {
		return Spread(ctx, b, b.Nodes[max(0, len(b.Nodes)-cluster.Size(1, 2))], cluster.Size(50, 300), 5<<10, cluster.Size(20*time.Millisecond, 50*time.Millisecond))
	})
}

func TestKubectlOnEveryNode(t *testing.T) {
	cluster.Quick(t, 3, kubectl)
}

func TestTop(t *testing.T) {
	cluster.Quick(t, 3, func(ctx context.Context, b *harness.Bed) error {
		return b.Usage(ctx, b.Nodes)
	})
}

func TestKubectlWithoutItsDaemon(t *testing.T) {
	cluster.Quick(t, 3, func(ctx context.Context, b *harness.Bed) error {
		return Clients(ctx, b, "n3")
	})
}

func TestRoam(t *testing.T) {
	cluster.Quick(t, 0, func(ctx context.Context, b *harness.Bed) error {
		return Roam(ctx, b, cluster.Size(40, 400), cluster.Seed(t, 1))
	})
}

func TestJoin(t *testing.T) {
	cluster.Full(t, harness.Options{Nodes: 2}, func(ctx context.Context, b *harness.Bed) error {
		return Join(ctx, b, cluster.Flags.Objects, 5000, cluster.Rounds())
	})
}
