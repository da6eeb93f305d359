package history

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/mootkube/moot/gossip/store"
	"github.com/mootkube/moot/gossip/term"
)

// TestLeaderResumesAfterPause checks that a paused leader that at first reaches nobody does not
// form a separate side. The others have continued without it, and it follows them.
func TestLeaderResumesAfterPause(t *testing.T) {
	c := newCluster(t, 3).start()
	c.awaitUnited("all nodes share one term")
	leader := c.find(c.nodes[0].h.status().Leader)
	others := slices.DeleteFunc(slices.Clone(c.nodes), func(n *node) bool { return n == leader })
	var before term.ID
	var since time.Time
	eventually(t, "the term is stable", func() bool {
		now := leader.h.status().Term
		if now != before || slices.ContainsFunc(others, func(n *node) bool { return n.h.status().Term != now }) {
			before, since = now, time.Now()
		}
		return time.Since(since) > leader.h.cfg.Lease
	})
	for _, n := range others {
		c.net.set(leader.name, n.name, true)
	}
	leader.h.mu.Lock()
	leader.h.ran = leader.h.ran.Add(-time.Hour)
	leader.h.mu.Unlock()
	late := store.Txn{Then: []store.Op{{Kind: store.OpPut, Key: []byte("/k"), Value: []byte("late")}}}
	if _, err := leader.store.Local().Txn(t.Context(), late); !errors.Is(err, store.ErrFollower) {
		t.Errorf("the resumed leader accepts a write before contacting any member: %v", err)
	}
	eventually(t, "the others continue without the leader", func() bool {
		return !slices.ContainsFunc(others, func(n *node) bool { s := n.h.status(); return s.Leader == "" || s.Leader == leader.name })
	})
	if now := leader.h.status().Term; now != before {
		t.Fatalf("the resumed leader forked the history: term %s after %s", now, before)
	}
	for _, n := range others {
		c.net.set(leader.name, n.name, false)
	}
	c.awaitUnited("all nodes share one term again")
	if leader.h.status().Role == term.Leader {
		t.Error("the resumed node is the leader again")
	}
	c.same(c.nodes...)
}
