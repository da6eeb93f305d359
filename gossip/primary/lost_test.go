package primary

import (
	"slices"
	"testing"
)

func TestStalledDaemonKeepsItsPods(t *testing.T) {
	simulate(t, "abcde", TieLeader, 'a', func(c *cluster) {
		c.change(func() { c.fencesAnswer = true })
		c.kill("a")
		c.settles("bcde", "a")
		c.powerOff("b") // the next leader continues
		c.settles("cde", "a")
		if s := c.machines['c'].agent.Status(); !slices.Equal(s.Stalled, []string{"a"}) || len(s.Absent)+len(s.Parked) > 0 {
			c.t.Errorf("status: %+v", s)
		}
		c.countsAsFenced('c', "b")
		c.start("ab")
		c.settles("abcde", "a")
		c.undisturbed()
	})
}

func TestStalledMemberIsFencedInTheEnd(t *testing.T) {
	for name, end := range map[string]func(*cluster){
		"cut off":  func(c *cluster) { c.partition("c") },
		"removed":  func(c *cluster) { c.register("ab", "ab") },
		"too long": func(*cluster) { pass(stallLimit) },
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, "abc", TieLeader, 'c', func(c *cluster) {
				c.change(func() { c.fencesAnswer = true })
				c.kill("c")
				c.settles("ab", "c")
				end(c)
				c.settles("ab", "a")
			})
		})
	}
}

func TestLeaderWithoutItsComponentRenewsNoFence(t *testing.T) {
	simulate(t, "abcde", TieLeader, 'e', func(c *cluster) {
		c.change(func() { c.fencesAnswer = true })
		c.kill("e")
		c.settles("abcd", "e")
		c.partition("ae")
		c.settles("bcd", "b")
	})
}

func TestStalledMemberBlocksOnlyWhatItHolds(t *testing.T) {
	for held, want := range map[string]int{testIdentity: 0, "other": 1} {
		reports := parseReports("a:wants b")
		r := recordOf("abc", "", "").Attempt(Ballot{}, Component{Members: members("ab")}, reports, members("abc"),
			func(Member) Fate { return Fate{Holds: []uint32{Digest(held)}} })
		if got := r.Grants(reports); len(got) != want || r.Fenced("c") {
			t.Errorf("c holds %s: granted %v with %+v", held, got, r)
		}
		if revoked := r.MustRevoke(parseReports("c:holds")[0]); revoked == (held == testIdentity) {
			t.Errorf("c was listed with %s: revoked is %t", held, revoked)
		}
	}
}

// Package fence computes the same digests.
func TestDigestIsCRC32(t *testing.T) {
	if got := Digest("123456789"); got != 0xcbf43926 {
		t.Errorf("got %x", got)
	}
}
