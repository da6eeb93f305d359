package gossip_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/mootkube/moot/gossip"
	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/simulate"
)

// timedPut returns how long a write waited for its acknowledgement.
func timedPut(t *testing.T, n *simulate.Node, key string) time.Duration {
	t.Helper()
	start := time.Now()
	put(t, n, key, `{"a":1}`)
	return time.Since(start)
}

func TestWritesWaitForOnePeer(t *testing.T) {
	inBubble(t, 3, func(t *testing.T, c *simulate.Cluster) {
		n1 := c.Nodes[0]
		if err := n1.Start(); err != nil {
			t.Fatal(err)
		}
		<-n1.Agent.Ready()
		if took := timedPut(t, n1, "/k/alone"); took != 0 {
			t.Errorf("without peers, a write waited for %v", took)
		}
		for _, n := range c.Nodes[1:] {
			if err := n.Start(n1.Addr); err != nil {
				t.Fatal(err)
			}
		}
		await(t, 5*time.Second, "cluster forms", func() bool { return oneCluster(c.Nodes) && followed(n1) == 2 })
		before := n1.Agent.Status().Acks
		if took := timedPut(t, n1, "/k/whole"); took == 0 || took > 100*time.Millisecond {
			t.Errorf("a write waited for %v, want a round trip", took)
		}
		// One of two peers stops responding. The other is enough.
		c.Net.PowerOff(c.Nodes[1].Addr.Addr())
		if took := timedPut(t, n1, "/k/one"); took > 100*time.Millisecond {
			t.Errorf("with one peer silent, a write waited for %v", took)
		}
		if got := n1.Agent.Status().Acks; got.Peer != before.Peer+2 || got.TimedOut != 0 {
			t.Errorf("counts %+v after %+v", got, before)
		}
		// Both are silent: one write times out and is local only; later writes do not wait.
		c.Net.PowerOff(c.Nodes[2].Addr.Addr())
		if took := timedPut(t, n1, "/k/none"); took < 500*time.Millisecond || took > 600*time.Millisecond {
			t.Errorf("with all peers silent, a write waited for %v", took)
		}
		if took := timedPut(t, n1, "/k/passed"); took > 10*time.Millisecond {
			t.Errorf("after the slow peers were skipped, a write waited for %v", took)
		}
		if got := n1.Agent.Status().Acks; got.TimedOut != 1 || got.PassedOver == 0 || got.Alone != before.Alone+1 {
			t.Errorf("counts %+v", got)
		}
		c.Net.PowerOn(c.Nodes[1].Addr.Addr())
		c.Net.PowerOn(c.Nodes[2].Addr.Addr())
		await(t, 20*time.Second, "the cluster reunites", func() bool { return oneCluster(c.Nodes) && equal(c.Nodes) && followed(n1) == 2 })
		acks := n1.Agent.Status().Acks.Peer
		timedPut(t, n1, "/k/again")
		if n1.Agent.Status().Acks.Peer != acks+1 {
			t.Error("peers that came back do not acknowledge")
		}
	})
}

func followed(n *simulate.Node) int {
	k := 0
	for _, m := range n.Agent.Status().Members {
		if m.Followed {
			k++
		}
	}
	return k
}

func TestCatchUpNamesTheHung(t *testing.T) {
	inBubble(t, 4, func(t *testing.T, c *simulate.Cluster) {
		start(t, c)
		put(t, c.Nodes[3], "/k/a", `{"a":1}`)
		if err := c.Nodes[0].Agent.CatchUp(t.Context()); err != nil {
			t.Errorf("catch-up with all members running: %v", err)
		}
		if _, ok := c.Nodes[0].Memory().Get("/k/a"); !ok {
			t.Error("a change is missing after catch-up")
		}
		c.Net.PowerOff(c.Nodes[2].Addr.Addr())
		put(t, c.Nodes[3], "/k/b", `{"b":1}`)
		began := time.Now()
		err := c.Nodes[0].Agent.CatchUp(t.Context())
		if err == nil || !strings.Contains(err.Error(), "n3") || strings.Contains(err.Error(), "n2") {
			t.Errorf("catch-up with one hung member: %v", err)
		}
		if took := time.Since(began); took > 7*time.Second {
			t.Errorf("one hung member delayed catch-up for %v", took)
		}
		if _, ok := c.Nodes[0].Memory().Get("/k/b"); !ok {
			t.Error("a live member's change is missing")
		}
	})
}

func TestBootstrap(t *testing.T) {
	inBubble(t, 3, func(t *testing.T, c *simulate.Cluster) {
		n1, n2, n3 := c.Nodes[0], c.Nodes[1], c.Nodes[2]
		for _, n := range []*simulate.Node{n1, n2} {
			if err := n.Start(n1.Addr); err != nil {
				t.Fatal(err)
			}
		}
		if err := n1.Agent.Bootstrap(t.Context()); err != nil {
			t.Fatal(err)
		}
		value := fmt.Sprintf(`{"a":%q}`, strings.Repeat("x", 5000))
		for i := range 3000 {
			put(t, n1, fmt.Sprintf("/registry/pods/p%d", i), value)
		}
		await(t, 10*time.Second, "two nodes have the data", func() bool { return oneCluster(c.Nodes[:2]) && equal(c.Nodes[:2]) })
		before := streams(c)
		if err := n3.Start(n1.Addr); err != nil {
			t.Fatal(err)
		}
		if err := n3.Agent.Bootstrap(t.Context()); err != nil {
			t.Fatal(err)
		}
		if !n3.Replica.Vector().Includes(n1.Replica.Vector()) || n3.Replica.Digest() != n1.Replica.Digest() {
			t.Error("replicas differ after bootstrap")
		}
		sent := streams(c) - before
		if size := uint64(3000 * 5100); sent > size*3/2 {
			t.Errorf("copying a store of %d bytes sent %d bytes: data was sent more than once", size, sent)
		}
	})
}

func streams(c *simulate.Cluster) uint64 {
	total := uint64(0)
	for _, n := range c.Nodes {
		_, s := c.Net.Sent(n.Addr)
		total += s
	}
	return total
}

func TestStability(t *testing.T) {
	inBubble(t, 3, func(t *testing.T, c *simulate.Cluster) {
		start(t, c)
		put(t, c.Nodes[1], "/k/a", `{"a":1}`)
		simulate.Pass(10 * time.Second)
		if v := c.Nodes[0].Memory().Stable(); len(v) > 0 {
			t.Errorf("%v is reported as stable by a node without its own member record, which may lack other records too", v)
		}
		writeMemberRecords(t, c.Nodes[0], c.Nodes...)
		await(t, 10*time.Second, "everything is stable everywhere", func() bool {
			for _, n := range c.Nodes {
				if !n.Memory().Stable().Includes(c.Nodes[0].Replica.Vector()) {
					return false
				}
			}
			return true
		})
		if err := c.Nodes[2].Crash(); err != nil {
			t.Fatal(err)
		}
		put(t, c.Nodes[1], "/k/b", `{"a":1}`)
		dot := crdt.Vector{c.Nodes[1].Replica.Origin(): c.Nodes[1].Replica.Vector()[c.Nodes[1].Replica.Origin()]}
		simulate.Pass(time.Minute)
		if c.Nodes[0].Memory().Stable().Includes(dot) {
			t.Error("changes that a dead member lacks count as stable")
		}
		if err := c.Nodes[0].Agent.Remove(t.Context(), "n3"); err != nil {
			t.Fatal(err)
		}
		await(t, 10*time.Second, "changes become stable without the dead member", func() bool {
			return c.Nodes[0].Memory().Stable().Includes(dot) && c.Nodes[1].Memory().Stable().Includes(dot)
		})
	})
}

func TestSparseGraphConverges(t *testing.T) {
	inBubble(t, 14, func(t *testing.T, c *simulate.Cluster) {
		c.Config = func(cfg *gossip.Config) { cfg.Mesh, cfg.Degree = 4, 3 }
		start(t, c)
		simulate.Pass(2 * time.Second)
		for _, n := range c.Nodes {
			follows := 0
			for _, m := range n.Agent.Status().Members {
				if m.Follows {
					follows++
				}
			}
			if follows != 3 {
				t.Errorf("%s tails %d members, want 3", n.Name, follows)
			}
		}
		before := streams(c)
		big := fmt.Sprintf(`{"a":%q}`, strings.Repeat("x", 200_000))
		put(t, c.Nodes[0], "/k/big", big)
		put(t, c.Nodes[5], "/k/small", `{"a":1}`)
		took := await(t, 10*time.Second, "replicas are equal", func() bool { return equal(c.Nodes) })
		sent := streams(c) - before
		t.Logf("equal after %v, %d bytes for %d copies of %d", took, sent, len(c.Nodes)-1, len(big))
		// The origin pushes the value to all nodes that tail it. The other nodes send it only on
		// request.
		if limit := uint64((len(c.Nodes) + 4) * len(big)); sent > limit {
			t.Errorf("%d bytes sent, more than %d", sent, limit)
		}
		if err := c.Nodes[0].Agent.CatchUp(context.Background()); err != nil {
			t.Error(err)
		}
	})
}
