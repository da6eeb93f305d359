package gossip_test

import (
	"slices"
	"testing"
	"time"

	"github.com/mootkube/moot/gossip"
	"github.com/mootkube/moot/gossip/ping"
	"github.com/mootkube/moot/gossip/simulate"
)

func setFence(c *simulate.Cluster, n *simulate.Node, boot ping.Boot, handle ping.Handler) {
	c.Net.SetFence(n.Addr, ping.Config{Name: n.Name, Boot: boot, Keys: ping.DeriveKeys([][]byte{make([]byte, 32)})}, handle)
}

// withFences runs a test on a settled cluster whose machines answer pings.
func withFences(t *testing.T, nodes int, test func(t *testing.T, c *simulate.Cluster)) {
	t.Helper()
	inBubble(t, nodes, func(t *testing.T, c *simulate.Cluster) {
		c.Config = func(cfg *gossip.Config) { cfg.Boot = 1 }
		for _, n := range c.Nodes {
			setFence(c, n, 1, nil)
		}
		start(t, c)
		writeMemberRecords(t, c.Nodes[0], c.Nodes...)
		simulate.Pass(5 * time.Second)
		test(t, c)
	})
}

func memberOf(n *simulate.Node, name string) gossip.Member {
	members := n.Agent.Members()
	return members[slices.IndexFunc(members, func(m gossip.Member) bool { return m.Name == name })]
}

func allSee(nodes []*simulate.Node, name string, want gossip.State) func() bool {
	return func() bool {
		return !slices.ContainsFunc(nodes, func(n *simulate.Node) bool { return stateOf(n, name) != want })
	}
}

// keepsTraffic fails the test if one of the nodes stops sending traffic to the member's pods.
func keepsTraffic(t *testing.T, nodes []*simulate.Node, name string) (stop func()) {
	done := make(chan struct{})
	for _, n := range nodes {
		changed, cancel := n.Agent.Subscribe()
		go func() {
			defer cancel()
			for {
				select {
				case <-done:
					return
				case <-changed:
				}
				if m := memberOf(n, name); m.State != gossip.StateAlive && m.State != gossip.StateRestarting && !m.Reachable {
					t.Errorf("%s sees %s as %s and unreachable", n.Name, name, m.State)
				}
			}
		}()
	}
	return func() { close(done); simulate.Pass(time.Millisecond) }
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestSilentDaemonIsStalled(t *testing.T) {
	for name, nodes := range map[string]int{"two nodes": 2, "three nodes": 3, "not all tail it": 14} {
		t.Run(name, func(t *testing.T) {
			withFences(t, nodes, func(t *testing.T, c *simulate.Cluster) {
				n1, rest, killed := c.Nodes[0], c.Nodes[1:], time.Now()
				defer keepsTraffic(t, rest, "n1")()
				must(t, n1.Kill())
				await(t, 5*time.Second, "the leader is stalled", allSee(rest, "n1", gossip.StateStalled))
				simulate.Pass(time.Minute)
				if m := memberOf(rest[0], "n1"); m.State != gossip.StateStalled || m.Silent.Sub(killed).Abs() > 3*time.Second || !slices.Equal(leaders(rest), []string{"n2"}) {
					t.Errorf("n2 sees %+v, and the leaders are %v", m, leaders(rest))
				}
				must(t, n1.Start())
				await(t, 10*time.Second, "the daemon is back", func() bool { return oneCluster(c.Nodes) })
			})
		})
	}
}

func TestOverdueRestartIsStalled(t *testing.T) {
	withFences(t, 3, func(t *testing.T, c *simulate.Cluster) {
		rest := c.Nodes[1:]
		defer keepsTraffic(t, rest, "n1")()
		must(t, c.Nodes[0].Agent.Restarting(20*time.Second))
		must(t, c.Nodes[0].Stop())
		simulate.Pass(15 * time.Second)
		await(t, 0, "it is still restarting", allSee(rest, "n1", gossip.StateRestarting))
		await(t, 6*time.Second, "it is stalled", allSee(rest, "n1", gossip.StateStalled))
	})
}

func TestMachineThatStopsAnsweringIsDead(t *testing.T) {
	for daemon, window := range map[string]time.Duration{"stalled": 0, "restarting": time.Minute} {
		for fault, inject := range map[string]func(*simulate.Cluster){
			"loses power": func(c *simulate.Cluster) { c.Net.PowerOff(c.Nodes[0].Addr.Addr()) },
			"reboots":     func(c *simulate.Cluster) { setFence(c, c.Nodes[0], 2, nil) },
		} {
			t.Run(daemon+" and "+fault, func(t *testing.T) {
				withFences(t, 3, func(t *testing.T, c *simulate.Cluster) {
					rest := c.Nodes[1:]
					must(t, c.Nodes[0].Agent.Restarting(window))
					must(t, c.Nodes[0].Kill())
					simulate.Pass(10 * time.Second)
					await(t, 0, "the daemon is "+daemon, allSee(rest, "n1", gossip.State(daemon)))
					inject(c)
					await(t, 2*time.Second, "the member is dead", allSee(rest, "n1", gossip.StateDead))
					if _, revived := simulate.Await(90*time.Second, 50*time.Millisecond, func() bool { return !allSee(rest, "n1", gossip.StateDead)() }); revived {
						t.Errorf("n2 sees %s, n3 sees %s", states(rest[0]), states(rest[1]))
					}
				})
			})
		}
	}
}

func TestSidesMeetSoonAfterALongPartition(t *testing.T) {
	withFences(t, 3, func(t *testing.T, c *simulate.Cluster) {
		for range 5 { // the backoff is random
			c.Net.Partition(c.Nodes[0].Addr.Addr())
			simulate.Pass(time.Minute)
			c.Net.Heal()
			await(t, 500*time.Millisecond, "its pods get traffic", func() bool {
				m := memberOf(c.Nodes[1], "n1")
				return m.Reachable || m.State == gossip.StateAlive
			})
			await(t, 1500*time.Millisecond, "it is alive", allSee(c.Nodes, "n1", gossip.StateAlive))
		}
	})
}

func TestPingsDoNotDelayADeath(t *testing.T) {
	withFences(t, 5, func(t *testing.T, c *simulate.Cluster) {
		must(t, c.Nodes[0].Crash())
		await(t, time.Second, "its pods get no traffic", func() bool {
			m := memberOf(c.Nodes[1], "n1")
			return m.State == gossip.StateSuspect && !m.Reachable
		})
		await(t, 1500*time.Millisecond, "it is dead", allSee(c.Nodes[1:], "n1", gossip.StateDead))
	})
}

func TestNewDaemonFindsAStalledMember(t *testing.T) {
	withFences(t, 3, func(t *testing.T, c *simulate.Cluster) {
		for _, n := range c.Nodes {
			must(t, n.Kill())
		}
		n3 := c.Nodes[2]
		c.Net.PowerOff(c.Nodes[1].Addr.Addr())
		must(t, n3.Start())
		<-n3.Agent.Ready()
		if got := states(n3); got != "n1=stalled n2=dead n3=alive" {
			t.Errorf("n3 sees %s", got)
		}
	})
}

func TestOtherMembersVouchForAMachine(t *testing.T) {
	withFences(t, 3, func(t *testing.T, c *simulate.Cluster) {
		n1, n3 := c.Nodes[0], c.Nodes[2]
		c.Net.Break(n1.Addr.Addr(), n3.Addr.Addr())
		must(t, n3.Kill())
		if _, died := simulate.Await(30*time.Second, 10*time.Millisecond, allSee(c.Nodes[:1], "n3", gossip.StateDead)); died {
			t.Error("n1 declared n3 dead")
		}
		if m := memberOf(n1, "n3"); m.State != gossip.StateStalled || m.Reachable {
			t.Errorf("n1 sees %+v", m)
		}
	})
}

func TestMemberWithoutPings(t *testing.T) {
	withFences(t, 3, func(t *testing.T, c *simulate.Cluster) {
		n1, n3 := c.Nodes[0], c.Nodes[2]
		c.Net.SetFence(n3.Addr, ping.Config{}, nil)
		await(t, time.Minute, "the status reports it", func() bool {
			members := n1.Agent.Status().Members
			return !members[1].NoPings && members[2].NoPings
		})
		must(t, n3.Agent.Restarting(20*time.Second))
		must(t, n3.Stop())
		simulate.Pass(15 * time.Second)
		await(t, 0, "it keeps its restart window", allSee(c.Nodes[:2], "n3", gossip.StateRestarting))
		await(t, 6*time.Second, "it is dead", allSee(c.Nodes[:2], "n3", gossip.StateDead))
	})
}

func TestPingFenceCarriesAPayload(t *testing.T) {
	withFences(t, 2, func(t *testing.T, c *simulate.Cluster) {
		setFence(c, c.Nodes[1], 1, func(r ping.Request) []byte { return append(r.Payload, r.From...) })
		first, err := c.Nodes[0].Agent.PingFence(t.Context(), "n2", ping.Stamp{}, nil)
		must(t, err)
		for _, want := range []string{"from n1", ""} { // a stamp works once
			reply, err := c.Nodes[0].Agent.PingFence(t.Context(), "n2", first.Stamp, []byte("from "))
			if err != nil || string(reply.Payload) != want {
				t.Errorf("got %+v, %v; want %q", reply, err, want)
			}
		}
	})
}

func TestSlowLinkGetsMoreTime(t *testing.T) {
	inBubble(t, 2, func(t *testing.T, c *simulate.Cluster) {
		start(t, c)
		c.Net.SetLatency(120*time.Millisecond, 0)
		simulate.Pass(10 * time.Second)
		c.Net.Partition(c.Nodes[0].Addr.Addr())
		took := await(t, 10*time.Second, "the peer is dead", allSee(c.Nodes[:1], "n2", gossip.StateDead))
		if took < 2400*time.Millisecond {
			t.Errorf("dead after %v, as on a fast link", took)
		}
	})
}
