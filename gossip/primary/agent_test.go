package primary

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/mootkube/moot/gossip/wire"
)

func TestShrinkFromFiveToOne(t *testing.T) {
	simulate(t, "abcde", TieWitness, 'a', func(c *cluster) {
		for rest := c.all; len(rest) > 1; rest = rest[1:] {
			c.powerOff(rest[:1])
			c.settles(rest[1:], rest[1:2])
		}
		c.kill("e")
		c.start("abcd")
		c.settles("", "e")
		c.start("e")
		c.settles("abcde", "e")
		c.undisturbed()
	})
}

func TestTie(t *testing.T) {
	for _, test := range []struct {
		tieBreaker       TieBreaker
		primary, running string
	}{{TieLeader, "ab", "a"}, {"node:c", "cd", "d"}, {"node:x", "ab", "a"}, {TieNone, "", ""}} {
		t.Run(string(test.tieBreaker), func(t *testing.T) {
			simulate(t, "abcd", test.tieBreaker, 'd', func(c *cluster) {
				c.partition("cd")
				c.settles(test.primary, test.running)
			})
		})
	}
}

func TestWitnessChoosesOneSide(t *testing.T) {
	simulate(t, "ab", TieWitness, 'a', func(c *cluster) {
		c.witness.fail(errors.New("witness is down"))
		c.partition("b")
		c.settles("", "")
		c.says('b', "witness is down")
		c.kill("a")
		c.witness.fail(nil)
		c.settles("b", "b")
		c.start("a")
		c.settles("b", "b")
		c.says('a', "chosen the other side")
	})
}

func TestDeciderOfTwoNeedsNoLease(t *testing.T) {
	simulate(t, "abc", TieLeader, 'a', func(c *cluster) {
		c.powerOff("c")
		c.settles("ab", "a")
		c.kill("a")
		c.settles("", "a")
		c.start("abc")
		c.settles("abc", "a")
		c.undisturbed()
		c.kill("a") // its fence is armed again
		c.settles("bc", "b")
	})
}

func TestFrozenPodContinuesAfterAnOutage(t *testing.T) {
	simulate(t, "abc", TieLeader, 'c', func(c *cluster) {
		c.change(func() { c.switchedOff = true })
		c.settles("", "")
		c.change(func() { c.switchedOff, c.isolated = false, "c" })
		pass(regroupWithin / 2)
		c.partition("")
		c.settles("abc", "c")
	})
}

func TestLateMemberIsNotFencedAfterAnOutage(t *testing.T) {
	simulate(t, "abc", TieLeader, 'c', func(c *cluster) {
		c.change(func() { c.switchedOff = true })
		pass(3 * testLease)
		c.change(func() { c.switchedOff, c.isolated = false, "c" })
		pass(regroupWithin - time.Second)
		c.expect("ab", "")
		c.countsAsFenced('a')
		c.settles("ab", "a")
	})
}

func TestDeadLeaderIsFencedWithinALease(t *testing.T) {
	simulate(t, "abc", TieLeader, 'a', func(c *cluster) {
		c.powerOff("a")
		pass(testLease + time.Second)
		c.expect("bc", "b")
	})
}

func TestMinorityCannotConfirmOrLeave(t *testing.T) {
	simulate(t, "abc", TieLeader, 'a', func(c *cluster) {
		c.partition("a")
		if c.machines['a'].agent.Confirm(c.t.Context()) == nil || c.leave("a") == nil {
			c.t.Error("a acts as if it were primary")
		}
		c.must(c.machines['c'].agent.Confirm(c.t.Context()))
		c.settles("bc", "b")
	})
}

func TestRelay(t *testing.T) {
	simulate(t, "abc", TieLeader, 'c', func(c *cluster) {
		c.change(func() { c.machines['c'].via = "b" })
		c.settles("abc", "c")
		c.undisturbed()
	})
}

func TestQuickRestartsDisturbNoPod(t *testing.T) {
	simulate(t, "abc", TieLeader, 'c', func(c *cluster) {
		for _, nodes := range []string{"a", "c", "abc"} {
			c.kill(nodes)
			pass(testLease / 2)
			c.start(nodes)
			c.settles("abc", "c")
		}
		c.undisturbed()
	})
}

func TestPlannedStopOfOneAfterAnother(t *testing.T) {
	simulate(t, "abc", TieNone, 'a', func(c *cluster) {
		for rest := c.all; rest != ""; rest = rest[1:] {
			c.must(c.leave(rest[:1]))
			c.settles(rest[1:], "a")
		}
		c.start("abc")
		c.settles("abc", "a")
		c.undisturbed()
		c.kill("a") // its fence is armed again
		c.settles("bc", "b")
	})
}

func TestPlannedStopOfAll(t *testing.T) {
	simulate(t, "abc", TieLeader, 'c', func(c *cluster) {
		c.must(c.leave("abc"))
		c.settles("", "c")
		c.start("abc")
		c.settles("abc", "c")
		c.undisturbed()
	})
}

func TestRemovalOfAllMissingMembers(t *testing.T) {
	simulate(t, "abc", TieLeader, 'c', func(c *cluster) {
		c.powerOff("bc")
		c.settles("", "")
		c.says('a', "moot remove b c")
		c.register("a", "ab")
		c.settles("", "")
		c.register("a", "a")
		c.settles("a", "a")
	})
}

func TestRemovalFreesParkedIdentities(t *testing.T) {
	simulate(t, "abc", TieLeader, 'c', func(c *cluster) {
		c.must(c.leave("c"))
		c.powerOff("c")
		c.settles("ab", "")
		c.register("ab", "ab")
		c.settles("ab", "a")
	})
}

func TestOlderMemberSuspendsTheProtocol(t *testing.T) {
	simulate(t, "abc", TieLeader, 'b', func(c *cluster) {
		c.kill("c")
		c.register("ab", "abc", "c")
		c.settles("", "b")
		c.says('a', "upgrade or remove c")
		c.must(c.machines['a'].agent.Confirm(c.t.Context()))
		c.start("c")
		c.register("ab", "abc")
		c.settles("abc", "b")
		c.undisturbed()
	})
}

func TestFailingDiskExcludesOnlyItsNode(t *testing.T) {
	simulate(t, "abcd", TieLeader, 'c', func(c *cluster) {
		c.change(func() { c.machines['c'].diskErr = errors.New("disk is full") })
		c.kill("d")
		c.settles("ab", "a")
		c.says('c', "disk is full")
		c.change(func() { c.machines['c'].diskErr = nil })
		c.settles("abc", "a")
	})
}

func TestPausedClockDoesNotKeepAPod(t *testing.T) {
	simulate(t, "abc", TieLeader, 'c', func(c *cluster) {
		c.partition("c")
		c.settles("ab", "a")
		f := &c.machines['c'].fence
		f.with(func() { f.runs, f.deadline = true, f.clock()+testLease })
		c.partition("")
		c.settles("abc", "a")
	})
}

func TestGarbageEndsOnlyItsStream(t *testing.T) {
	frame := func(kind wire.Kind, body string) string {
		return string(wire.End(append(wire.Begin(nil, kind), body...), 0))
	}
	greeting, reply := frame(msgHello, `{"name":"x","id":"x"}`), frame(msgAnswer, `{"id":"x"}`)
	simulate(t, "ab", TieLeader, 'b', func(c *cluster) {
		for _, garbage := range []string{
			"\xff\xff\xff\xff\xff\xff\xff\xff", greeting[:7], frame(msgHello, "{"), reply,
			greeting + frame(99, "{}"), greeting + frame(msgAnswer, "[]"), greeting + reply + reply,
		} {
			conn, err := c.dial('b', 'a')
			c.must(err)
			c.must(conn.SetDeadline(time.Now().Add(2 * streamTimeout)))
			_, writeErr := io.WriteString(conn, garbage)
			_, readErr := io.ReadAll(conn)
			c.must(errors.Join(writeErr, readErr, conn.Close()))
		}
		c.settles("ab", "b")
		c.undisturbed()
	})
}

// The seed fixes the faults, but not the order in which goroutines run.
func TestRandomFaults(t *testing.T) {
	for seed := range uint64(24) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, 0))
			simulate(t, "abcde"[:2+seed%4], []TieBreaker{TieLeader, TieWitness, TieNone}[seed%3], 'b', func(c *cluster) {
				c.change(func() { c.fencesAnswer = seed%5 > 0 })
				for range 50 {
					c.randomFault(random)
					pass(time.Millisecond << random.IntN(15))
				}
				c.partition("")
				c.start(c.all)
				pass(3 * testLease)
				if c.primary() != c.all || len(c.running()) != 1 {
					c.t.Errorf("after healing, %q are primary and the identity runs on %q", c.primary(), c.running())
				}
			})
		})
	}
}

func (c *cluster) randomFault(random *rand.Rand) {
	pick := func() string { return string(c.all[random.IntN(len(c.all))]) }
	name := pick()
	m := c.machines[rune(name[0])]
	switch random.IntN(13) {
	case 0, 1:
		c.partition(name + pick())
	case 2:
		c.kill(name)
	case 3:
		c.powerOff(name)
	case 4:
		_ = c.leave(name) // it fails outside the primary component
	case 5:
		m.fence.with(func() { m.fence.runs = m.fence.runs && m.fence.pinned }) // a pinned pod restarts in place
	case 6:
		c.change(func() { m.latency = time.Millisecond << random.IntN(9) })
	case 7:
		c.witness.fail([]error{nil, errors.New("witness is down")}[random.IntN(2)])
	case 10:
		m.fence.with(func() { m.fence.wantsPin = !m.fence.wantsPin })
	case 8, 9:
		c.partition("")
	default:
		c.start(c.all)
	}
}
