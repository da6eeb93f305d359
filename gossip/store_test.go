package gossip_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/mootkube/moot/gossip"
)

func pod(name, value string) string {
	return fmt.Sprintf(`{"apiVersion":"v1","kind":"Pod","metadata":{"name":%q,"uid":"u-%s"},"a":%q}`, name, name, value)
}

// threeMachines starts a cluster of real stores on real sockets.
func threeMachines(t *testing.T) []*machine {
	t.Helper()
	a := newAuthority(t)
	all := make([]*machine, 3)
	for i := range all {
		all[i] = newMachine(t, a, i+1, fmt.Sprintf("n%d", i+1))
		if i == 0 {
			all[i].start()
		} else {
			all[i].start(all[0].addr)
		}
	}
	eventually(t, "cluster forms", func() bool {
		for _, m := range all {
			if m.alive() != len(all) {
				return false
			}
		}
		return true
	})
	return all
}

func TestStoresConverge(t *testing.T) {
	all := threeMachines(t)
	for i := range 50 {
		m := all[i%3]
		m.put(fmt.Sprintf("/registry/pods/default/p%d", i), pod(fmt.Sprintf("p%d", i), "1"))
	}
	eventually(t, "stores agree", func() bool { return agreed(all...) })
	for _, m := range all {
		if got := m.get("/registry/pods/default/p7"); got != pod("p7", "1") {
			t.Errorf("%s has %q", m.name, got)
		}
	}
	eventually(t, "writes are acknowledged by a peer", func() bool {
		before := all[0].agent.Status().Acks.Peer
		all[0].put("/registry/pods/default/x", pod("x", fmt.Sprint(before)))
		return all[0].agent.Status().Acks.Peer > before
	})
	eventually(t, "the status shows all members in sync", func() bool {
		for _, m := range all[0].agent.Status().Members {
			if !m.Self && (!m.Follows || !m.Followed || m.Behind != 0 || m.Ahead != 0 || m.Differs || m.Digest == "" || m.RoundTrip == 0) {
				return false
			}
		}
		return true
	})
}

func TestStoresConvergeAfterARestart(t *testing.T) {
	all := threeMachines(t)
	all[0].put("/registry/pods/default/gone", pod("gone", "1"))
	eventually(t, "stores agree", func() bool { return agreed(all...) })
	n3 := all[2]
	n3.stop()
	for i := range 20 {
		all[i%2].put(fmt.Sprintf("/registry/pods/default/p%d", i), pod(fmt.Sprintf("p%d", i), "1"))
	}
	all[0].delete("/registry/pods/default/gone")
	n3.start(all[1].addr)
	eventually(t, "stores agree", func() bool { return agreed(all...) && n3.alive() == 3 })
	if got := n3.get("/registry/pods/default/gone"); got != "" {
		t.Errorf("the deleted key is %q", got)
	}
}

func TestBootstrapOfAnEmptyStore(t *testing.T) {
	a := newAuthority(t)
	n1, n2 := newMachine(t, a, 1, "n1"), newMachine(t, a, 2, "n2")
	n1.start()
	filler := strings.Repeat("x", 2000)
	for i := range 300 {
		n1.put(fmt.Sprintf("/registry/pods/default/p%d", i), pod(fmt.Sprintf("p%d", i), filler))
	}
	n2.start(n1.addr)
	if err := n2.agent.Bootstrap(t.Context()); err != nil {
		t.Fatal(err)
	}
	if n2.store.Digest() != n1.store.Digest() {
		t.Error("digests differ after bootstrap")
	}
	if l, ok := n2.agent.Leader(); !ok || l.Name != "n1" {
		t.Errorf("leader %+v, want the oldest", l)
	}
	if err := n2.agent.CatchUp(t.Context()); err != nil {
		t.Error(err)
	}
	for _, m := range n1.agent.Members() {
		if m.State != gossip.StateAlive {
			t.Errorf("%s is %s", m.Name, m.State)
		}
	}
}
