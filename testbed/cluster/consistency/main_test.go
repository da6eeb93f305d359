package consistency

import (
	"cmp"
	"context"
	"testing"
	"time"

	"github.com/mootkube/moot/testbed/cluster"
	"github.com/mootkube/moot/testbed/harness"
)

func TestMain(m *testing.M) { cluster.Main(m) }

func TestChaos(t *testing.T) {
	cluster.Quick(t, 0, func(ctx context.Context, b *harness.Bed) error {
		return Chaos(ctx, b, cluster.Size(20*time.Second, cluster.Flags.For), cluster.Size(10.0, 20), cluster.Seed(t, 7), cluster.Flags.Full)
	})
}

func TestConsistency(t *testing.T) {
	cluster.Full(t, harness.Options{}, func(ctx context.Context, b *harness.Bed) error {
		return Consistency(ctx, b, cluster.Flags.For, cluster.Flags.Faults, cluster.Seed(t, 1))
	})
}

func TestTogether(t *testing.T) {
	cluster.Full(t, harness.Options{Nodes: cmp.Or(cluster.Flags.Nodes, 3)}, func(ctx context.Context, b *harness.Bed) error {
		return Together(ctx, b, cluster.RoundsOr(500), cluster.Seed(t, 1))
	})
}
