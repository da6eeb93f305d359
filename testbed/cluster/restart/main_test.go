// Package restart tests that clients notice little when daemons restart, stall or are upgraded.
package restart

import (
	"context"
	"testing"
	"time"

	"github.com/mootkube/moot/testbed/cluster"
	"github.com/mootkube/moot/testbed/harness"
)

func TestMain(m *testing.M) { cluster.Main(m) }

func TestDrop(t *testing.T) {
	cluster.Full(t, harness.Options{Nodes: 3}, func(ctx context.Context, b *harness.Bed) error {
		return Drop(ctx, b, giveUpAfter, cluster.Flags.Rate)
	})
}

func TestStall(t *testing.T) {
	cluster.Full(t, harness.Options{Nodes: 3}, func(ctx context.Context, b *harness.Bed) error {
		return Stall(ctx, b, giveUpAfter, cluster.Flags.Rate)
	})
}

func TestUpgrade(t *testing.T) {
	cluster.Full(t, harness.Options{Nodes: 4, Older: cluster.Flags.From}, func(ctx context.Context, b *harness.Bed) error {
		return Upgrade(ctx, b, cluster.Flags.Rate)
	})
}

// giveUpAfter is the disruption that fails a test even with -limits=false.
const giveUpAfter = 10 * time.Second
