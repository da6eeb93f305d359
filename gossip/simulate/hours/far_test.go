package hours

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mootkube/moot/gossip/simulate"
)

// TestFarMembers checks that the leader stays stable over links with long round trips, and that
// another member has every write that it confirmed.
func TestFarMembers(t *testing.T) {
	for _, roundTrip := range []time.Duration{200 * time.Millisecond, 400 * time.Millisecond, 500 * time.Millisecond} {
		t.Run(roundTrip.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m := newMachines(t, 3, 1, nil)
				m.Net.SetLatency(roundTrip/2, roundTrip/20)
				leader := m.Nodes[0]
				simulate.Pass(time.Minute)
				m.await("all nodes share one term", func() bool { return m.united(m.Nodes) })
				terms := len(m.of(leader).Position().Terms)
				for i := range 60 {
					began := time.Now()
					m.put(m.Nodes[i%3], fmt.Sprint("it-", i), "1")
					if took := time.Since(began); took > 4*roundTrip {
						t.Errorf("write %d took %v", i, took)
					}
					simulate.Pass(time.Second)
				}
				if now := len(m.of(leader).Position().Terms); now != terms {
					t.Errorf("%d terms began within a minute", now-terms)
				}
				m.put(leader, "last", "1")
				m.kill(leader)
				simulate.Pass(20 * time.Second)
				if !m.has(m.Nodes[1], "last") {
					t.Error("an acknowledged write was lost with its leader")
				}
				m.start(leader)
				m.await("all nodes share one term again", func() bool { return m.united(m.Nodes) })
			})
		})
	}
}
