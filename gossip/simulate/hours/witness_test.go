package hours

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mootkube/moot/gossip/simulate"
	"github.com/mootkube/moot/gossip/store"
)

// TestSlowWitness lets the leader die just after one member has confirmed a write, and pauses that
// member briefly. The others must wait for it.
func TestSlowWitness(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMachines(t, 3, 1, nil)
		leader, next, witness := m.Nodes[0], m.Nodes[1], m.Nodes[2]
		m.put(next, "written", "before")
		m.await("all nodes have the write", func() bool { return m.united(m.Nodes) })
		simulate.Pass(10 * time.Second)
		if first := m.of(next).Position().Terms.Last().Leader; first != leader.Number {
			t.Fatalf("node %d leads, not %s", first, leader.Name)
		}
		m.Net.Break(leader.Addr.Addr(), next.Addr.Addr())
		m.put(leader, "written", "last")
		m.Net.PowerOff(witness.Addr.Addr())
		m.kill(leader)
		simulate.Pass(1500 * time.Millisecond)
		if now := m.of(next).Position().Terms.Last().Leader; now != leader.Number {
			t.Errorf("%s became leader without waiting for %s", next.Name, witness.Name)
		}
		m.Net.Heal()
		m.Net.PowerOn(witness.Addr.Addr())
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		m.await("a read succeeds", func() bool { return m.of(next).Fresh(ctx) == nil })
		if got := m.value(next, "written"); !strings.Contains(got, "last") {
			t.Errorf("the last write was lost: %s", got)
		}
	})
}

// TestSilentVoter lets one member fail. The only other one falls silent while the leader begins the
// next term with it. The leader must not confirm writes alone before it considers that member dead.
func TestSilentVoter(t *testing.T) {
	for _, after := range []time.Duration{0, 400 * time.Millisecond, 800 * time.Millisecond, 1200 * time.Millisecond} {
		t.Run(after.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m := newMachines(t, 3, 1, nil)
				simulate.Pass(10 * time.Second)
				m.Net.PowerOff(m.Nodes[2].Addr.Addr())
				simulate.Pass(after)
				m.Net.PowerOff(m.Nodes[1].Addr.Addr())
				ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
				defer cancel()
				op := store.Op{Kind: store.OpPut, Key: []byte(objectsFrom + "it"), Value: []byte(`{}`)}
				if _, err := m.of(m.Nodes[0]).Txn(ctx, store.Txn{Then: []store.Op{op}}); err == nil {
					t.Error("a write without a second copy is acknowledged")
				}
			})
		})
	}
}
