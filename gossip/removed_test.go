package gossip_test

import (
	"errors"
	"net/netip"
	"sync/atomic"
	"testing"
	"time"

	"github.com/mootkube/moot/gossip"
)

// A removed machine still has valid certificates and keys. It is told to stop.
func TestRemovedMachine(t *testing.T) {
	a := newAuthority(t)
	var out atomic.Bool
	var all []*machine
	for i, name := range []string{"n1", "n2", "n3"} {
		m := newMachine(t, a, i+1, name)
		if m.shared = true; name != "n3" { // n3 does not know about its removal
			m.cfg.Removed = func(machine string) bool { return out.Load() && machine == machineOf("n3") }
			m.cfg.RemovedAt = func(at netip.Addr) bool { return out.Load() && at == all[2].addr.Addr() }
		}
		all = append(all, m)
	}
	n1, n2, n3 := all[0], all[1], all[2]
	n1.start()
	n2.start(n1.addr)
	n3.start(n1.addr)
	eventually(t, "cluster forms", func() bool { return n1.alive() == 3 && n2.alive() == 3 && n3.alive() == 3 })
	n3.put("before", "removal")
	eventually(t, "a change made before the removal replicates", func() bool { return n1.get("before") == "removal" })

	ended := func(what string) {
		t.Helper()
		select {
		case err := <-n3.done:
			if !errors.Is(err, gossip.ErrRemoved) {
				t.Errorf("%s n3 exits with %v, want ErrRemoved", what, err)
			}
			n3.done <- err // stop reads it
		case <-time.After(time.Minute):
			t.Fatalf("%s n3 keeps running", what)
		}
	}
	out.Store(true)
	n1.agent.CloseRemoved()
	n2.agent.CloseRemoved()
	ended("removed,")
	eventually(t, "n3 is no longer alive", func() bool { return n1.alive() == 2 && n2.alive() == 2 })
	n3.stop()

	n3.start(n1.addr, n2.addr)
	ended("started again,")
	if n1.alive() != 2 || n2.alive() != 2 {
		t.Error("the removed machine rejoined")
	}
}
