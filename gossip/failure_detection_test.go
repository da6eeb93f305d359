package gossip_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/mootkube/moot/gossip"
	"github.com/mootkube/moot/gossip/simulate"
)

func TestPauseIsASuspicionOnly(t *testing.T) {
	inBubble(t, 4, func(t *testing.T, c *simulate.Cluster) {
		start(t, c)
		n2 := c.Nodes[1]
		c.Net.PowerOff(n2.Addr.Addr())
		await(t, 2*time.Second, "the paused node is suspected", func() bool { return stateOf(c.Nodes[0], "n2") == gossip.StateSuspect })
		if !strings.HasPrefix(leaders(c.Nodes)[0], "n1") {
			t.Errorf("leaders %v", leaders(c.Nodes))
		}
		simulate.Pass(500 * time.Millisecond) // 1.5 s in total
		c.Net.PowerOn(n2.Addr.Addr())
		deadline := time.Now().Add(20 * time.Second)
		for time.Now().Before(deadline) {
			for _, n := range c.Nodes {
				if strings.Contains(states(n), string(gossip.StateDead)) {
					t.Fatalf("%s sees %s", n.Name, states(n))
				}
			}
			simulate.Pass(10 * time.Millisecond)
		}
		if !oneCluster(c.Nodes) {
			t.Errorf("n1 sees %s", states(c.Nodes[0]))
		}
	})
}

func TestKilledDaemonComesBack(t *testing.T) {
	inBubble(t, 3, func(t *testing.T, c *simulate.Cluster) {
		start(t, c)
		n1 := c.Nodes[0]
		writeMemberRecords(t, n1, c.Nodes...)
		if err := n1.Kill(); err != nil {
			t.Fatal(err)
		}
		await(t, 200*time.Millisecond, "reset streams make the node suspect", func() bool {
			return stateOf(c.Nodes[1], "n1") == gossip.StateSuspect && stateOf(c.Nodes[2], "n1") == gossip.StateSuspect
		})
		simulate.Pass(300 * time.Millisecond)
		// The node restarts with its replica and dials the addresses in the member records.
		if err := n1.Start(); err != nil {
			t.Fatal(err)
		}
		await(t, 10*time.Second, "the node rejoins", func() bool { return oneCluster(c.Nodes) })
		if got := leaders(c.Nodes); len(got) != 1 || got[0] != "n2" {
			t.Errorf("leaders %v, want n2: n1 has a new start time", got)
		}
	})
}

// Killing a daemon resets its streams. After the others stop tailing it, no further event triggers
// a check.
func TestKilledDaemonIsDead(t *testing.T) {
	inBubble(t, 5, func(t *testing.T, c *simulate.Cluster) {
		start(t, c)
		simulate.Pass(5 * time.Second)
		if err := c.Nodes[0].Kill(); err != nil {
			t.Fatal(err)
		}
		left := c.Nodes[1:]
		took := await(t, 10*time.Second, "all declare the killed node dead", func() bool {
			for _, n := range left {
				if stateOf(n, "n1") != gossip.StateDead {
					return false
				}
			}
			return true
		})
		t.Logf("dead after %v", took)
		if took < 1750*time.Millisecond {
			t.Error("a restarting daemon would be declared dead")
		}
		if got := leaders(left); len(got) != 1 || got[0] != "n2" {
			t.Errorf("leaders %v, want the oldest survivor", got)
		}
	})
}

// If most members lose power at once, nobody can confirm a survivor's suspicion. The survivor must
// still detect the deaths soon, because it has to lead.
func TestMostDieAtOnce(t *testing.T) {
	for _, size := range []struct {
		all, crash int
		within     time.Duration
	}{{3, 2, 3 * time.Second}, {5, 4, 3 * time.Second}, {12, 7, 10 * time.Second}, {12, 11, 3 * time.Second}} {
		t.Run(fmt.Sprintf("%d of %d", size.crash, size.all), func(t *testing.T) {
			inBubble(t, size.all, func(t *testing.T, c *simulate.Cluster) {
				start(t, c)
				simulate.Pass(5 * time.Second)
				began := time.Now()
				for _, n := range c.Nodes[:size.crash] {
					if err := n.Crash(); err != nil {
						t.Fatal(err)
					}
				}
				left := c.Nodes[size.crash:]
				took := await(t, time.Minute, "the crashed nodes are declared dead", func() bool {
					for _, n := range left {
						if strings.Count(states(n), string(gossip.StateDead)) != size.crash {
							return false
						}
					}
					return true
				})
				t.Logf("dead after %v", took)
				if took > size.within {
					t.Errorf("detection took too long: %v", took)
				}
				if got := leaders(left); len(got) != 1 || got[0] != left[0].Name {
					t.Errorf("leaders %v, want the oldest survivor", got)
				}
				for _, m := range left[0].Agent.Members() {
					if silent := m.Silent.Sub(began); m.State == gossip.StateDead && (silent < -time.Second || silent > took) {
						t.Errorf("%s is recorded as silent from %v after the crash", m.Name, silent)
					}
					if m.State == gossip.StateAlive && !m.Silent.IsZero() {
						t.Errorf("%s is alive but recorded as silent since %v", m.Name, m.Silent)
					}
				}
			})
		})
	}
}

// writeMemberRecords writes the member records, as joining does.
func writeMemberRecords(t *testing.T, at *simulate.Node, nodes ...*simulate.Node) {
	t.Helper()
	for _, n := range nodes {
		put(t, at, "/moot/members/"+n.Name, fmt.Sprintf(`{"number":%d,"address":%q,"version":"v1.0.0"}`, n.Number, n.Addr))
	}
}

func TestRestartedNodeKnowsTheDead(t *testing.T) {
	inBubble(t, 3, func(t *testing.T, c *simulate.Cluster) {
		start(t, c)
		writeMemberRecords(t, c.Nodes[0], c.Nodes...)
		await(t, 5*time.Second, "replicas are equal", func() bool { return equal(c.Nodes) })
		for _, n := range c.Nodes {
			if err := n.Crash(); err != nil {
				t.Fatal(err)
			}
		}
		n3 := c.Nodes[2]
		n3.PowerOn()
		if err := n3.Start(); err != nil {
			t.Fatal(err)
		}
		await(t, 10*time.Second, "n3 becomes ready alone", func() bool { return isReady(n3) })
		if got := states(n3); got != "n1=dead n2=dead n3=alive" {
			t.Errorf("n3 sees %s", got)
		}
		if got := leaders(running(c)); len(got) != 1 {
			t.Errorf("leaders %v", got)
		}
		for _, m := range n3.Agent.Members() {
			if m.Name == "n1" && (!m.Unheard || m.Number != 1) {
				t.Errorf("member %+v, want Unheard set and number 1", m)
			}
		}
		// Another node restarts much later, also without a seed.
		simulate.Pass(10 * time.Minute)
		c.Nodes[1].PowerOn()
		if err := c.Nodes[1].Start(); err != nil {
			t.Fatal(err)
		}
		took := await(t, 20*time.Second, "the two nodes form a cluster", func() bool { return oneCluster(running(c)) })
		t.Logf("found each other after %v", took)
	})
}

func isReady(n *simulate.Node) bool {
	select {
	case <-n.Agent.Ready():
		return true
	default:
		return false
	}
}

func TestRestartWindow(t *testing.T) {
	inBubble(t, 3, func(t *testing.T, c *simulate.Cluster) {
		start(t, c)
		n1 := c.Nodes[0]
		if err := n1.Agent.Restarting(30 * time.Second); err != nil {
			t.Fatal(err)
		}
		await(t, time.Second, "leadership moves to n2", func() bool {
			l := leaders(c.Nodes)
			return len(l) == 1 && l[0] == "n2"
		})
		if err := n1.Kill(); err != nil {
			t.Fatal(err)
		}
		gone := time.Now()
		for time.Since(gone) < 29*time.Second {
			if s := stateOf(c.Nodes[1], "n1"); s != gossip.StateRestarting {
				t.Fatalf("after %v n1 is %s", time.Since(gone), s)
			}
			simulate.Pass(100 * time.Millisecond)
		}
		await(t, 3*time.Second, "the restart window ends", func() bool { return stateOf(c.Nodes[1], "n1") == gossip.StateDead })
		if err := n1.Start(c.Nodes[1].Addr); err != nil {
			t.Fatal(err)
		}
		await(t, 10*time.Second, "the node rejoins", func() bool { return oneCluster(c.Nodes) })
	})
}

// The restart window has the announced length even if the clocks differ.
func TestRestartWindowByAnotherClock(t *testing.T) {
	for what, ahead := range map[string]time.Duration{"behind": -2 * time.Minute, "ahead": 2 * time.Minute} {
		t.Run(what, func(t *testing.T) {
			inBubble(t, 2, func(t *testing.T, c *simulate.Cluster) {
				n1, n2 := c.Nodes[0], c.Nodes[1]
				c.Config = func(cfg *gossip.Config) {
					if cfg.Name == n1.Name {
						cfg.Now = func() time.Time { return time.Now().Add(ahead) }
					}
				}
				start(t, c)
				simulate.Pass(5 * time.Second)
				if err := n1.Agent.Restarting(30 * time.Second); err != nil {
					t.Fatal(err)
				}
				await(t, time.Second, "n2 learns of the restart", func() bool { return stateOf(n2, "n1") == gossip.StateRestarting })
				if err := n1.Kill(); err != nil {
					t.Fatal(err)
				}
				took := await(t, 40*time.Second, "the restart window ends", func() bool { return stateOf(n2, "n1") == gossip.StateDead })
				if took < 25*time.Second {
					t.Errorf("the 30 s restart window lasted %v", took)
				}
			})
		})
	}
}
