package history

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/mootkube/moot/gossip/store"
)

func TestMembersShareOneHistory(t *testing.T) {
	c := newCluster(t, 3).start()
	took := eventually(t, "all nodes share one term", func() bool { return c.united(c.nodes...) })
	t.Logf("all nodes share one term after %v", took)
	for i := range 30 {
		n, next := c.nodes[i%3], c.nodes[(i+1)%3]
		n.mustPut("/k", fmt.Sprint(i))
		if got := next.get("/k"); got != fmt.Sprint(i) {
			t.Fatalf("%s reads %s after %s wrote %d", next.name, got, n.name, i)
		}
	}
	c.same(c.nodes...)
}

// increment adds one to a counter by compare and swap, and reports whether it did.
func increment(n *node, key string) (bool, error) {
	db := n.currentStore()
	res, err := db.Range(n.t.Context(), store.RangeRequest{Key: []byte(key)})
	if err != nil {
		return false, err
	}
	value, rev := 0, int64(0)
	if len(res.KVs) > 0 {
		rev = res.KVs[0].ModRevision
		if value, err = strconv.Atoi(string(res.KVs[0].Value)); err != nil {
			return false, err
		}
	}
	out, err := db.Txn(n.t.Context(), store.Txn{
		If:   []store.Compare{{Key: []byte(key), Target: store.TargetMod, Relation: store.Equal, Int: rev}},
		Then: []store.Op{{Kind: store.OpPut, Key: []byte(key), Value: []byte(strconv.Itoa(value + 1))}},
		Else: []store.Op{{Kind: store.OpRange, Range: store.RangeRequest{Key: []byte(key)}}},
	})
	return out.Succeeded, err
}

// await waits until n more revisions are visible in a store.
func await(s *store.Store, n int) {
	for range n {
		<-s.Changed()
	}
}

// has reports whether a member is in the term that this node leads.
func (h *History) has(name string) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.members[name]
}

// TestCounter checks that each acknowledged increment counts exactly once while leaders change.
func TestCounter(t *testing.T) {
	c := newCluster(t, 3).start()
	eventually(t, "all nodes share one term", func() bool { return c.united(c.nodes...) })
	var mu sync.Mutex
	done, unknown, stop := 0, 0, make(chan struct{})
	var writers sync.WaitGroup
	for _, n := range c.nodes {
		writers.Go(func() {
			for {
				select {
				case <-stop:
					return
				default:
				}
				ok, err := increment(n, "/counter")
				if t.Context().Err() != nil {
					return // the test has failed
				}
				mu.Lock()
				switch {
				case errors.Is(err, store.ErrUnknownOutcome):
					unknown++
				case err != nil:
					t.Errorf("%s: %v", n.name, err)
				case ok:
					done++
				}
				mu.Unlock()
			}
		})
	}
	began := time.Now()
	for round := range 6 {
		await(c.nodes[0].store, 200)
		leader := c.find(c.nodes[0].h.status().Leader)
		if leader == nil {
			continue
		}
		t.Logf("round %d after %v: %s leads", round, time.Since(began), leader.name)
		other := c.nodes[0]
		if other == leader {
			other = c.nodes[1]
		}
		if round%2 == 0 {
			c.net.set(leader.name, other.name, true)
			eventually(t, "the leader drops the missing member", func() bool { return !leader.h.has(other.name) })
			await(leader.store, 200)
			c.net.set(leader.name, other.name, false)
		} else {
			leader.h.stepDown(t.Context(), leader.h.cfg.Lease)
		}
		eventually(t, "all nodes share one term again", func() bool { return c.united(c.nodes...) })
	}
	close(stop)
	writers.Wait()
	value, err := strconv.Atoi(c.nodes[1].get("/counter"))
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("%d increments, %d unknown, the counter is at %d", done, unknown, value)
	if value < done || value > done+unknown {
		t.Errorf("the counter is at %d after %d acknowledged increments and %d with unknown outcome", value, done, unknown)
	}
	c.same(c.nodes...)
}

// TestLeaseOutlivesItsLeader checks that a lease without keys can still be used after the leader
// that granted it is gone.
func TestLeaseOutlivesItsLeader(t *testing.T) {
	c := newCluster(t, 3).start()
	c.awaitUnited("all nodes share one term")
	leader := c.find(c.nodes[0].h.status().Leader)
	left := slices.DeleteFunc(slices.Clone(c.nodes), func(n *node) bool { return n == leader })
	lease, err := left[0].store.Grant(t.Context(), 0, 600)
	if err != nil {
		t.Fatal(err)
	}
	leader.stop()
	eventually(t, "the remaining nodes share one term", func() bool { return c.united(left...) })
	for i, n := range left {
		put := store.Op{Kind: store.OpPut, Key: fmt.Append(nil, "/k", i), Value: []byte("v"), Lease: lease.ID}
		if _, err := n.store.Txn(t.Context(), store.Txn{Then: []store.Op{put}}); err != nil {
			t.Errorf("put with the lease through %s: %v", n.name, err)
		}
	}
}

// TestResignedForgetsMembers covers a member that was away when its leader resigned. When the same
// node leads again, it must not treat that member as stuck since then.
func TestResignedForgetsMembers(t *testing.T) {
	c := newCluster(t, 3).start()
	c.awaitUnited("all nodes share one term")
	leader := c.find(c.nodes[0].h.status().Leader)
	h := leader.h
	h.mu.Lock()
	h.followers["away"] = &follower{acked: 1, goal: 2, end: func(*refusal) {}}
	h.mu.Unlock()
	h.stepDown(t.Context(), h.cfg.Lease)
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.followers["away"] != nil {
		t.Error("the absent follower is still tracked after the leader resigned")
	}
}
