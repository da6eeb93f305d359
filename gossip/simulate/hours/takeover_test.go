package hours

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mootkube/moot/gossip/simulate"
)

// TestReadAfterTakeover checks that a new leader answers no read before the previous leader's
// confirmed writes are visible, even if it got them from another member.
func TestReadAfterTakeover(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMachines(t, 3, 1, nil)
		leader, next := m.Nodes[0], m.Nodes[1]
		m.put(next, "written", "before")
		m.await("all nodes have the write", func() bool { return m.united(m.Nodes) })
		simulate.Pass(10 * time.Second)
		m.Net.Break(leader.Addr.Addr(), next.Addr.Addr())
		m.put(leader, "written", "last")
		m.kill(leader)
		for m.of(next).Fresh(t.Context()) != nil {
			simulate.Pass(time.Millisecond)
		}
		if got := m.value(next, "written"); !strings.Contains(got, "last") {
			t.Errorf("the new leader reads %s", got)
		}
		if now := m.of(next).Position().Terms.Last().Leader; now != next.Number {
			t.Errorf("node %d leads, not %s", now, next.Name)
		}
	})
}
