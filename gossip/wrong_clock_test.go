package gossip_test

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/mootkube/moot/gossip"
	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/simulate"
)

const tenYears = 10 * 365 * 24 * time.Hour

// wrongAtStart gives one node's clock an offset at startup. The offset stays until it is corrected
// after a delay, if ever.
func wrongAtStart(c *simulate.Cluster, name string, by, after time.Duration) {
	c.Config = func(cfg *gossip.Config) {
		if cfg.Name != name {
			return
		}
		started := time.Now()
		cfg.StartTime = crdt.TimestampAt(started.Add(by))
		cfg.Now = func() time.Time {
			now := time.Now()
			if now.Sub(started) >= after {
				return now
			}
			return now.Add(by)
		}
	}
}

// terms returns how many leaders each node has seen since it started.
func terms(nodes []*simulate.Node) []uint64 {
	var out []uint64
	for _, n := range nodes {
		out = append(out, n.Agent.Status().Leaders)
	}
	return out
}

// lead crashes the nodes one by one, and expects them to become leader in the given order.
func lead(t *testing.T, c *simulate.Cluster, names ...string) {
	t.Helper()
	for _, name := range names {
		await(t, 10*time.Second, name+" leads", func() bool {
			for _, n := range running(c) {
				if l, ok := n.Agent.Leader(); !ok || l.Name != name {
					return false
				}
			}
			return true
		})
		i := slices.IndexFunc(c.Nodes, func(n *simulate.Node) bool { return n.Name == name })
		if err := c.Nodes[i].Crash(); err != nil {
			t.Fatal(err)
		}
	}
}

// A node that starts with a clock years in the past is still the youngest, even if the clock is
// corrected before it reaches any member. No node ever sees it as the leader.
func TestClockInThePastDoesNotLead(t *testing.T) {
	for what, after := range map[string]time.Duration{"wrong for good": tenYears, "put right in time": time.Second} {
		t.Run(what, func(t *testing.T) {
			inBubble(t, 3, func(t *testing.T, c *simulate.Cluster) {
				start(t, c)
				old := slices.Clone(c.Nodes)
				simulate.Pass(time.Minute)
				before := terms(old)

				pi := c.Add()
				wrongAtStart(c, pi.Name, -tenYears, after)
				c.Net.PowerOff(pi.Addr.Addr())
				if err := pi.Start(old[1].Addr); err != nil {
					t.Fatal(err)
				}
				simulate.Pass(2 * time.Second)
				c.Net.PowerOn(pi.Addr.Addr())
				await(t, 20*time.Second, "the node joins", func() bool { return oneCluster(c.Nodes) })
				before = append(before, terms(c.Nodes[3:])...)
				simulate.Pass(20 * time.Second)
				if got := terms(c.Nodes); !slices.Equal(got, before) {
					t.Errorf("leaders seen: %v, then %v", before, got)
				}
				last := c.Add()
				if err := last.Start(old[2].Addr); err != nil {
					t.Fatal(err)
				}
				await(t, 20*time.Second, "the last node joins", func() bool { return oneCluster(c.Nodes) })
				lead(t, c, "n1", "n2", "n3", "n4", "n5")
			})
		})
	}
}

// A node that has long run alone with a clock in the past is ranked by its uptime. It does not
// matter which side finds the other, or that the first member it meets is younger.
func TestClockInThePastAlone(t *testing.T) {
	for what, seeks := range map[string]bool{"it seeks the others": true, "it is sought": false} {
		t.Run(what, func(t *testing.T) {
			inBubble(t, 4, func(t *testing.T, c *simulate.Cluster) {
				n1, n2, pi, n4 := c.Nodes[0], c.Nodes[1], c.Nodes[2], c.Nodes[3]
				run := func(n *simulate.Node, seed *simulate.Node) {
					if err := n.Start(seed.Addr); err != nil {
						t.Fatal(err)
					}
					simulate.Pass(time.Minute)
				}
				run(n1, n1)
				run(n2, n1)
				wrongAtStart(c, pi.Name, -tenYears, 10*time.Second)
				c.Net.Partition(pi.Addr.Addr())
				if seeks {
					run(pi, n4)
				} else {
					run(pi, pi)
				}
				run(n4, n1)
				if !seeks {
					writeMemberRecords(t, n4, pi)
				}
				others := []*simulate.Node{n1, n2, n4}
				await(t, time.Second, "each side has its own leader", func() bool { return slices.Equal(leaders(c.Nodes), []string{"n1", "n3"}) })
				simulate.Pass(10 * time.Second)
				before := terms(others)
				c.Net.Heal()
				await(t, 30*time.Second, "the cluster reunites", func() bool { return oneCluster(c.Nodes) })
				simulate.Pass(20 * time.Second)
				if got := terms(others); !slices.Equal(got, before) {
					t.Errorf("leaders seen: %v, then %v", before, got)
				}
				lead(t, c, "n1", "n2", "n3", "n4")
			})
		})
	}
}

// A clock in the future does not make a node younger than nodes that start later, and does not
// affect those that started earlier.
func TestClockInTheFuture(t *testing.T) {
	inBubble(t, 4, func(t *testing.T, c *simulate.Cluster) {
		wrongAtStart(c, "n2", tenYears, tenYears)
		startTimes := map[string]crdt.Timestamp{}
		for _, n := range c.Nodes {
			if err := n.Start(c.Nodes[0].Addr, c.Nodes[1].Addr); err != nil {
				t.Fatal(err)
			}
			for _, m := range n.Agent.Members() {
				if m.Self {
					startTimes[m.Name] = m.StartTime
				}
			}
			simulate.Pass(10 * time.Second)
		}
		await(t, 10*time.Second, "cluster forms", func() bool { return oneCluster(c.Nodes) })
		for _, m := range c.Nodes[3].Agent.Members()[:2] {
			if m.StartTime != startTimes[m.Name] {
				t.Errorf("%s has changed its start time", m.Name)
			}
		}
		lead(t, c, "n1", "n2", "n3", "n4")
	})
}

// A node that starts with a clock in the past does not displace the member with the same name.
func TestClockInThePastWithTheSameName(t *testing.T) {
	inBubble(t, 3, func(t *testing.T, c *simulate.Cluster) {
		start(t, c)
		simulate.Pass(10 * time.Second)
		twin := c.Add()
		twin.Name = "n2"
		wrongAtStart(c, twin.Name, -tenYears, tenYears)
		if err := twin.Start(c.Nodes[0].Addr); err != nil {
			t.Fatal(err)
		}
		select {
		case err := <-twin.Done():
			twin.Agent = nil
			if !errors.Is(err, gossip.ErrRefused) {
				t.Errorf("run ended with %v", err)
			}
		case <-time.After(time.Minute):
			t.Fatal("the duplicate node keeps running")
		}
		simulate.Pass(5 * time.Second)
		if !oneCluster(running(c)) {
			t.Errorf("n1 sees %s", states(c.Nodes[0]))
		}
	})
}

// Members that still know a restarted daemon from its previous run do not learn its start time
// before it is corrected.
func TestClockInThePastAndRestarts(t *testing.T) {
	inBubble(t, 3, func(t *testing.T, c *simulate.Cluster) {
		c.Net.Latency = 50 * time.Millisecond
		start(t, c)
		old := slices.Clone(c.Nodes)
		pi := c.Add()
		wrongAtStart(c, pi.Name, -tenYears, tenYears)
		writeMemberRecords(t, old[0], c.Nodes...)
		simulate.Pass(10 * time.Second)
		before := terms(old)
		for range 20 {
			if err := pi.Start(old[1].Addr); err != nil {
				t.Fatal(err)
			}
			await(t, 20*time.Second, "the node joins", func() bool { return oneCluster(c.Nodes) })
			simulate.Pass(5 * time.Second)
			if got := terms(old); !slices.Equal(got, before) {
				t.Fatalf("leaders seen: %v, then %v", before, got)
			}
			if err := pi.Kill(); err != nil {
				t.Fatal(err)
			}
			simulate.Pass(time.Second)
		}
	})
}
