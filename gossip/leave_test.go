package gossip_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/mootkube/moot/gossip"
	"github.com/mootkube/moot/gossip/simulate"
)

func TestLeaveHandsOver(t *testing.T) {
	inBubble(t, 3, func(t *testing.T, c *simulate.Cluster) {
		start(t, c)
		n1 := c.Nodes[0]
		writeMemberRecords(t, n1, c.Nodes...)
		await(t, 5*time.Second, "replicas are equal", func() bool { return equal(c.Nodes) })
		left := make(chan error, 1)
		go func() { left <- n1.Agent.Leave(t.Context()) }()
		took := await(t, time.Second, "leadership moves", func() bool {
			l := leaders(c.Nodes)
			return len(l) == 1 && l[0] == "n2"
		})
		t.Logf("leadership moved after %v", took)
		if err := <-left; err != nil {
			t.Fatal(err)
		}
		if err := n1.Stop(); err != nil {
			t.Fatal(err)
		}
		rest := c.Nodes[1:]
		await(t, 5*time.Second, "the node has left", func() bool {
			return stateOf(rest[0], "n1") == gossip.StateLeft && stateOf(rest[1], "n1") == gossip.StateLeft
		})
		simulate.Pass(time.Minute)
		if got := states(rest[0]); got != "n1=left n2=alive n3=alive" {
			t.Errorf("n2 sees %s", got)
		}
		if values, err := rest[0].Replica.List(t.Context(), "/moot/members/"); err != nil || len(values) != 2 {
			t.Errorf("member records are %v, %v", values, err)
		}
	})
}

// TestLeaveThatFails checks that a node that cannot hand over stays in the cluster and leads again.
func TestLeaveThatFails(t *testing.T) {
	inBubble(t, 2, func(t *testing.T, c *simulate.Cluster) {
		start(t, c)
		n1, n2 := c.Nodes[0], c.Nodes[1]
		writeMemberRecords(t, n1, c.Nodes...)
		await(t, 5*time.Second, "replicas are equal", func() bool { return equal(c.Nodes) })
		c.Net.Partition(n2.Addr.Addr())
		put(t, n1, "/registry/pods/only", "x")
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		if err := n1.Agent.Leave(ctx); !errors.Is(err, context.DeadlineExceeded) {
			t.Fatalf("leave with no member to hand over to: %v", err)
		}
		await(t, 5*time.Second, "n1 leads again", func() bool { return slices.Equal(leaders(c.Nodes[:1]), []string{"n1"}) })
		c.Net.Heal()
		await(t, 30*time.Second, "both nodes are connected and equal", func() bool { return oneCluster(c.Nodes) && equal(c.Nodes) })
	})
}

func TestRemove(t *testing.T) {
	inBubble(t, 3, func(t *testing.T, c *simulate.Cluster) {
		start(t, c)
		writeMemberRecords(t, c.Nodes[0], c.Nodes...)
		if err := c.Nodes[0].Agent.CheckDead(t.Context(), "n3"); !errors.Is(err, gossip.ErrLive) {
			t.Errorf("removing a live member: %v", err)
		}
		if err := c.Nodes[2].Crash(); err != nil {
			t.Fatal(err)
		}
		await(t, 5*time.Second, "the node is declared dead", func() bool {
			return stateOf(c.Nodes[0], "n3") == gossip.StateDead && stateOf(c.Nodes[1], "n3") == gossip.StateDead
		})
		if err := c.Nodes[0].Agent.Remove(t.Context(), "n3"); err != nil {
			t.Fatal(err)
		}
		await(t, 5*time.Second, "the node is removed everywhere", func() bool {
			return stateOf(c.Nodes[0], "n3") == gossip.StateLeft && stateOf(c.Nodes[1], "n3") == gossip.StateLeft
		})
	})
}

// A member that has just stopped or crashed can be removed immediately. A member that has announced
// a restart but is still running cannot.
func TestRemoveJustStopped(t *testing.T) {
	for what, end := range map[string]func(*simulate.Node) error{"stopped": (*simulate.Node).Kill, "crashed": (*simulate.Node).Crash} {
		t.Run(what, func(t *testing.T) {
			inBubble(t, 3, func(t *testing.T, c *simulate.Cluster) {
				start(t, c)
				writeMemberRecords(t, c.Nodes[0], c.Nodes...)
				n1, n3 := c.Nodes[0], c.Nodes[2]
				if err := n3.Agent.Restarting(time.Minute); err != nil {
					t.Fatal(err)
				}
				await(t, time.Second, "n1 learns of the restart", func() bool { return stateOf(n1, "n3") == gossip.StateRestarting })
				if err := n1.Agent.CheckDead(t.Context(), "n3"); !errors.Is(err, gossip.ErrLive) {
					t.Errorf("removing a member that still runs: %v", err)
				}
				if err := end(n3); err != nil {
					t.Fatal(err)
				}
				if err := errors.Join(n1.Agent.CheckDead(t.Context(), "n3"), n1.Agent.Remove(t.Context(), "n3")); err != nil {
					t.Fatal(err)
				}
				await(t, 10*time.Second, "the node is removed everywhere", func() bool {
					return stateOf(n1, "n3") == gossip.StateLeft && stateOf(c.Nodes[1], "n3") == gossip.StateLeft
				})
			})
		})
	}
}
