package hours

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mootkube/moot/gossip/simulate"
	"github.com/mootkube/moot/gossip/store"
)

func (m *machines) value(n *simulate.Node, name string) string {
	m.t.Helper()
	r, err := m.of(n).Range(m.t.Context(), store.RangeRequest{Key: []byte(objectsFrom + name)})
	if err != nil {
		m.t.Fatal(err)
	}
	if len(r.KVs) == 0 {
		return ""
	}
	return string(r.KVs[0].Value)
}

// TestLaterEditWins checks that the later of two edits wins once both sides of a partition accept
// writes, whichever side has the previous leader. The clock of a member that leads neither side
// does not matter.
func TestLaterEditWins(t *testing.T) {
	for away := range 3 {
		for _, awayFirst := range []bool{false, true} {
			for _, ahead := range []time.Duration{0, time.Minute} {
				if ahead > 0 && away == 2 {
					continue // n3 leads its side
				}
				t.Run(fmt.Sprintf("n%d alone, first %v, n3 ahead by %v", away+1, awayFirst, ahead), func(t *testing.T) {
					synctest.Test(t, func(t *testing.T) { laterEditStays(t, away, awayFirst, ahead) })
				})
			}
		}
	}
}

func laterEditStays(t *testing.T, away int, awayFirst bool, ahead time.Duration) {
	m := newMachines(t, 3, 1, nil)
	m.machine[m.Nodes[2]].wrong.Store(int64(ahead))
	first, second := m.Nodes[(away+1)%3], m.Nodes[away]
	m.put(first, "edited", "before")
	m.await("all nodes have the write", func() bool { return m.united(m.Nodes) })
	simulate.Pass(10 * time.Second) // clocks are compared
	m.partition(m.Nodes[away])
	if awayFirst {
		first, second = second, first
	}
	m.put(first, "edited", "earlier")
	simulate.Pass(10 * time.Millisecond)
	m.put(second, "edited", "later")
	m.Net.Heal()
	m.await("all nodes share one term again", func() bool { return m.united(m.Nodes) })
	if got := m.value(first, "edited"); !strings.Contains(got, "later") {
		t.Errorf("the later edit was lost: %s", got)
	}
}
