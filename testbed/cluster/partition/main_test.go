// Package partition tests that both sides of a partition take edits, and merge them.
package partition

import (
	"context"
	"testing"

	"github.com/mootkube/moot/testbed/cluster"
	"github.com/mootkube/moot/testbed/harness"
)

func TestMain(m *testing.M) { cluster.Main(m) }

func TestPartition(t *testing.T) {
	cluster.Quick(t, 0, func(ctx context.Context, b *harness.Bed) error {
		half := cluster.Size(2, len(b.Nodes)/2)
		return PartitionAndMerge(ctx, b, b.Nodes[:half], b.Nodes[half:], cluster.Size(0, cluster.Flags.Cut))
	})
}
