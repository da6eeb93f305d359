package history

import (
	"errors"
	"testing"
	"time"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/store"
)

// TestLostAnswer checks that no client is told that a write succeeded if the next leader lacks it.
func TestLostAnswer(t *testing.T) {
	c := newCluster(t, 3).start()
	eventually(t, "all nodes share one term", func() bool { return c.united(c.nodes...) })
	leader := c.find(c.nodes[0].h.status().Leader)
	last := leader.mustPut("/k", "there")
	leader.stop()
	var next *node
	for _, n := range c.nodes {
		if n != leader {
			next = n
		}
	}
	next.mustPut("/k", "later")
	if err := next.h.awaitVisible(t.Context(), last); err != nil {
		t.Errorf("the last write: %v", err)
	}
	lost := crdt.Revision(last).Add(time.Millisecond)
	if err := next.h.awaitVisible(t.Context(), int64(lost)); !errors.Is(err, store.ErrUnknownOutcome) {
		t.Errorf("the next write: %v", err)
	}
}
