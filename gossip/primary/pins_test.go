package primary

import (
	"slices"
	"testing"
	"time"
)

// pin makes node c ask for a pin, or drop it.
func (c *cluster) pin(wanted bool) {
	f := &c.machines['c'].fence
	f.with(func() { f.wantsPin = wanted })
	pass(2 * time.Second)
}

func (c *cluster) countsAsFenced(by rune, want ...string) {
	c.t.Helper()
	if got := c.machines[by].agent.Status().Fenced; !slices.Equal(got, want) {
		c.t.Errorf("%c counts %q as fenced, want %q", by, got, want)
	}
}

func TestPinnedPodStaysOnAnySide(t *testing.T) {
	simulate(t, "abc", TieLeader, 'c', func(c *cluster) {
		c.pin(true)
		c.partition("c")
		c.settles("ab", "c")
		c.countsAsFenced('a', "c")
		c.powerOff("abc")
		c.start("abc")
		c.settles("ab", "c")
		c.partition("")
		c.settles("abc", "c")
		c.undisturbed()
		c.pin(false)
		c.partition("c")
		c.settles("ab", "a")
	})
}

func TestLeavingMemberKeepsItsPinsUntilItIsRemoved(t *testing.T) {
	simulate(t, "abc", TieLeader, 'c', func(c *cluster) {
		c.pin(true)
		c.must(c.leave("c"))
		c.countsAsFenced('a', "c")
		c.powerOff("c")
		c.settles("ab", "")
		c.register("ab", "ab")
		c.settles("ab", "a")
	})
}

func TestPinsWaitForTheUpgradeOfAllMembers(t *testing.T) {
	simulate(t, "abc", TieLeader, 'c', func(c *cluster) {
		c.outdated = true
		c.register("abc", "abc")
		c.pin(true)
		if pins := c.machines['a'].agent.Pins(testIdentity); len(pins) > 0 {
			c.t.Errorf("the record has %v", pins)
		}
		c.outdated = false
		c.register("abc", "abc")
		pass(2 * time.Second)
		c.partition("c")
		c.settles("ab", "c")
		c.undisturbed()
	})
}

func TestOnlyAPinThatWasGivenUpIsPassedOver(t *testing.T) {
	r := recordOf("ab", "", "")
	r.Pinned = []Pinned{{Member: members("c")[0], Pins: []Pin{testPin}}}
	for givenUp, want := range map[string]int{"": 0, "other": 0, testPin.UID: 1} {
		reports := parseReports("a:wants b")
		reports[0].GivenUp = []string{givenUp}
		if got := r.Grants(reports); len(got) != want {
			t.Errorf("%q given up: got %v", givenUp, got)
		}
	}
}
