// Package once tests that pods that must not run twice move, and never overlap.
package once

import (
	"cmp"
	"context"
	"testing"

	"github.com/mootkube/moot/testbed/cluster"
	"github.com/mootkube/moot/testbed/harness"
)

func TestMain(m *testing.M) { cluster.Main(m) }

func TestOnce(t *testing.T) {
	cluster.Quick(t, 3, Once)
}

func TestOnceEtcd(t *testing.T) {
	cluster.Full(t, harness.Options{Nodes: 3, Daemon: restartSoon()}, OnceEtcd)
}

func TestOnceTwo(t *testing.T) {
	cluster.Full(t, harness.Options{Nodes: 2, Daemon: restartSoon()}, OnceTwo)
}

func TestOnceMore(t *testing.T) {
	cluster.Full(t, harness.Options{Nodes: 5, Daemon: append(restartSoon(), "--fence-reset=reboot")}, OnceMore)
}

func TestOnceRounds(t *testing.T) {
	cluster.Full(t, harness.Options{Nodes: cmp.Or(cluster.Flags.Nodes, 3), Daemon: restartSoon()}, func(ctx context.Context, b *harness.Bed) error {
		f := &cluster.Flags
		return OnceRounds(ctx, b, Rounds{Seed: cmp.Or(f.Seed, 1), First: f.First, Last: cluster.RoundsOr(200), Progress: f.Progress})
	})
}

// restartSoon returns flags for tests that kill the same pods again and again. Otherwise the kubelet's
// back-off would grow to minutes.
func restartSoon() []string {
	return []string{"--kubelet-arg=crashLoopBackOff.maxContainerRestartPeriod=5s"}
}
