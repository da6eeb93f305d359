// Package failure tests that nodes pause, crash, reboot and come back.
package failure

import (
	"context"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/mootkube/moot/testbed"
	"github.com/mootkube/moot/testbed/cluster"
	"github.com/mootkube/moot/testbed/harness"
)

func TestMain(m *testing.M) { cluster.Main(m) }

func TestBlink(t *testing.T) {
	cluster.Quick(t, 0, func(ctx context.Context, b *harness.Bed) error {
		return Blink(ctx, b, time.Second, cluster.Size(5*time.Second, 20*time.Second))
	})
}

func TestFailover(t *testing.T) {
	cluster.Quick(t, 0, func(ctx context.Context, b *harness.Bed) error {
		for way := range strings.SplitSeq(cluster.Size("node", cluster.Flags.Ways), ",") {
			var err error
			if way == "node" {
				err = DeadNode(ctx, b, cluster.Rounds())
			} else {
				err = LeaderGoes(ctx, b, way, cluster.Rounds())
			}
			if err != nil {
				return err
			}
		}
		return nil
	})
}

func TestOutage(t *testing.T) {
	cluster.Quick(t, 0, func(ctx context.Context, b *harness.Bed) error {
		all, rnd := len(b.Nodes)-1, rand.New(rand.NewPCG(cluster.Seed(t, 1), 0))
		order := make([]string, all) // the leader first, and each next leader after it
		for range max(1, cluster.Rounds()) {
			if err := Outage(ctx, b, order); err != nil {
				return err
			}
			for i, node := range rnd.Perm(len(b.Nodes))[:all] {
				order[i] = b.Nodes[node]
			}
		}
		return nil
	})
}

func TestMajority(t *testing.T) {
	for _, nodes := range cluster.Size([]int{3}, []int{3, 5}) {
		cluster.Quick(t, nodes, func(ctx context.Context, b *harness.Bed) error {
			return Majority(ctx, b, b.Nodes[1], 2*time.Minute)
		})
	}
}

func TestRestoredDisk(t *testing.T) {
	cluster.Quick(t, 0, func(ctx context.Context, b *harness.Bed) error {
		return RestoredDisk(ctx, b, b.Nodes[len(b.Nodes)-1], cluster.Size(10, 30))
	})
}

func TestOffline(t *testing.T) {
	cluster.Quick(t, 0, func(ctx context.Context, b *harness.Bed) error {
		for _, bare := range cluster.Size([]bool{true}, []bool{false, true}) {
			if err := Offline(ctx, b, cluster.Size("n2", b.Nodes[len(b.Nodes)-1]), bare); err != nil {
				return err
			}
		}
		return nil
	})
}

func TestRebalance(t *testing.T) {
	cluster.Full(t, harness.Options{Nodes: 3, Daemon: []string{"--rebalance-after=15s"}}, Rebalance)
}

func TestAsleep(t *testing.T) {
	cluster.Full(t, harness.Options{Nodes: 3}, func(ctx context.Context, b *harness.Bed) error {
		return Asleep(ctx, b, time.Minute, 30*time.Second)
	})
}

func TestReboot(t *testing.T) {
	cluster.Full(t, harness.Options{}, func(ctx context.Context, b *harness.Bed) error {
		leader, err := b.OneLeader(ctx, b.Nodes)
		if err != nil {
			return err
		}
		if err := Reboot(ctx, b, leader, false); err != nil {
			return err
		}
		return Reboot(ctx, b, leader, true)
	})
}

func TestMemory(t *testing.T) {
	cluster.Full(t, harness.Options{Nodes: 2, Limits: testbed.Limits{Memory: SmallNode}}, Memory)
}
