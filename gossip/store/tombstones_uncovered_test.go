package store

import (
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/mootkube/moot/gossip/crdt"
)

// partOf applies the first n changes that from has for r, without the frame's vector.
func (r *replica) partOf(from *replica, n int) []*crdt.Record {
	r.t.Helper()
	f, _, err := r.tail(from).poll()
	if err != nil {
		r.t.Fatal(err)
	}
	if err := r.s.Apply(r.t.Context(), onWire(r.t, f.Records[:n]), nil); err != nil {
		r.t.Fatal(err)
	}
	r.hangUp(from)
	return f.Records[:n]
}

// exchange makes two replicas exchange all their changes over new tails.
func exchange(a, b *replica) {
	a.t.Helper()
	a.hangUp(b)
	b.hangUp(a)
	for a.pull(b) || b.pull(a) {
	}
}

// lose removes a replica from the cluster permanently.
func (c *cluster) lose(r *replica) {
	c.t.Helper()
	for _, other := range c.replicas {
		r.hangUp(other)
		other.hangUp(r)
	}
	r.stop()
	c.replicas = slices.DeleteFunc(slices.Clone(c.replicas), func(other *replica) bool { return other == r })
}

// TestUncovered: the version vector does not cover the changes of an incomplete frame, but Uncovered
// reports them.
func TestUncovered(t *testing.T) {
	a, b := pair(t, nil)
	own := a.s.Origin()
	putMany(t, a.s, "/registry/x/", 20)
	b.partOf(a, 10)
	for range 2 {
		if got := b.s.Uncovered(); len(got) != 1 || got[own] != 10 || b.s.Vector()[own] != 0 {
			t.Errorf("version vector %v, uncovered %v; want 10 uncovered changes", b.s.Vector(), got)
		}
		b.reopen(false)
	}
	b.settle()
	if got := b.s.Uncovered(); len(got) != 0 {
		t.Errorf("uncovered changes after a full exchange: %v", got)
	}
}

// TestUncoveredChangesOfLostNode: a node is lost forever in the middle of a frame. Its changes stay
// without a vector that covers them. They can be deleted and forgotten, and replicas still accept
// each other.
func TestUncoveredChangesOfLostNode(t *testing.T) {
	var ahead atomic.Int64
	c := newCluster(t, 1, 3, later(&ahead))
	a, b, d := c.replicas[0], c.replicas[1], c.replicas[2]
	put(t, b.s, "/registry/x/before", "x")
	c.settle()
	putMany(t, a.s, "/registry/lost/", 20)
	part := b.partOf(a, 10)
	c.lose(a)
	exchange(b, d)
	for _, r := range c.replicas { // both at once
		for _, k := range part {
			del(t, r.s, string(k.Key))
		}
	}
	exchange(b, d)
	ahead.Store(int64(25 * time.Hour))
	for _, r := range c.replicas {
		r.forget(10)
	}
	for i := range 3 {
		put(t, b.s, fmt.Sprint("/registry/y/", i), "x")
		put(t, d.s, fmt.Sprint("/registry/z/", i), "x")
		exchange(b, d)
	}
	if b.s.Digest() != d.s.Digest() || countKeys(t, b.s, "/registry/lost/") != 0 {
		t.Errorf("digests %s and %s, %d keys of the lost node", b.s.Digest(), d.s.Digest(), countKeys(t, b.s, "/registry/lost/"))
	}
}

// TestUncoveredDeleteOfLostNode: a lost node's incomplete last frame contains a delete. It is not
// forgotten before an absent replica learns of it.
func TestUncoveredDeleteOfLostNode(t *testing.T) {
	var ahead atomic.Int64
	c := newCluster(t, 1, 3, later(&ahead))
	a, b, d := c.replicas[0], c.replicas[1], c.replicas[2]
	put(t, d.s, "/registry/x/k", "x")
	c.settle()
	del(t, a.s, "/registry/x/k")
	put(t, a.s, "/registry/x/other", "x")
	b.partOf(a, 1)
	c.lose(a)
	ahead.Store(int64(26 * time.Hour))
	b.forget(1)
	exchange(b, d)
	c.gone("/registry/x/k")
}

// TestUncoveredObjectOfLostNode: a lost node's incomplete last frame contains an object. It is
// deleted, and an absent replica does not bring it back.
func TestUncoveredObjectOfLostNode(t *testing.T) {
	var ahead atomic.Int64
	c := newCluster(t, 1, 3, later(&ahead))
	a, b, d := c.replicas[0], c.replicas[1], c.replicas[2]
	put(t, b.s, "/registry/x/before", "x")
	c.settle()
	put(t, a.s, "/registry/x/k", configMap("1"))
	put(t, a.s, "/registry/x/other", "x")
	b.partOf(a, 1)
	c.lose(a)
	exchange(b, d)
	del(t, b.s, "/registry/x/k")
	ahead.Store(int64(26 * time.Hour))
	b.forget(1)
	exchange(b, d)
	c.gone("/registry/x/k")
}

// TestUncoveredUntilNodeReturns: a node that was lost in the middle of a frame returns after a day.
// The tombstones of its changes are then handled like any others.
func TestUncoveredUntilNodeReturns(t *testing.T) {
	var ahead atomic.Int64
	a, b := pair(t, later(&ahead))
	put(t, b.s, "/registry/x/before", "x")
	b.settle()
	putMany(t, a.s, "/registry/lost/", 20)
	for _, k := range b.partOf(a, 10) {
		del(t, b.s, string(k.Key))
	}
	ahead.Store(int64(26 * time.Hour))
	b.forget(10)
	b.settle()
	b.s.SetStable(b.s.Vector())
	b.forget(0)
}

// TestLocalKeysAreNotUncovered: Uncovered does not report keys that are not replicated.
func TestLocalKeysAreNotUncovered(t *testing.T) {
	cfg := testConfig(t)
	s, stop := start(t, cfg)
	put(t, s, "/registry/x/a", "x")
	put(t, s, "/registry/ranges/serviceips", "1")
	stop()
	s, _ = start(t, cfg)
	if got := s.Uncovered(); len(got) > 0 {
		t.Errorf("uncovered changes: got %v, want none", got)
	}
}

// gone checks that no replica has the key, and that all digests are equal.
func (c *cluster) gone(key string) {
	c.t.Helper()
	for _, r := range c.replicas {
		if got := get(c.t, r.s, key, 0); got != "<none>" {
			c.t.Errorf("replica %d has %s", r.id, got)
		}
		if r.s.Digest() != c.replicas[0].s.Digest() {
			c.t.Errorf("digests %s and %s", r.s.Digest(), c.replicas[0].s.Digest())
		}
	}
}

// TestUncoveredUnderAnotherDot: an uncovered change is hidden in an object's state under another
// node's later change, which is then forwarded or loaded again.
func TestUncoveredUnderAnotherDot(t *testing.T) {
	c := newCluster(t, 1, 3, nil)
	a, b, d := c.replicas[0], c.replicas[1], c.replicas[2]
	put(t, b.s, "/registry/configmaps/k", configMap("1"))
	c.settle()
	own, seq := a.s.Origin(), a.s.Vector()[a.s.Origin()]
	put(t, a.s, "/registry/configmaps/k", configMap("2"))
	put(t, a.s, "/registry/x/other", "x")
	b.partOf(a, 1)
	put(t, b.s, "/registry/configmaps/k", configMap("3"))
	b.forget(0)
	exchange(b, d)
	b.reopen(false)
	for _, r := range []*replica{b, d} {
		if got := r.s.Uncovered()[own]; got != seq+1 {
			t.Errorf("replica %d has changes up to %d beyond its version vector, want %d", r.id, got, seq+1)
		}
	}
}
