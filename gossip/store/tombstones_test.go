package store

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/mootkube/moot/gossip/crdt"
)

// later returns a configuration option that lets a test move the clocks.
func later(ahead *atomic.Int64) func(*Config) {
	return func(c *Config) { c.Now = func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) } }
}

// forget compacts and waits until the history is trimmed and only left tombstones remain.
func (r *replica) forget(left int) {
	r.t.Helper()
	r.watch.Close()
	put(r.t, r.s, fmt.Sprint("/registry/busy/", r.id), "x") // lets the compaction pass the last delete
	r.follow()
	r.compact()
	eventually(r.t, fmt.Sprint("a trimmed history, ", left, " tombstones"), func() bool {
		v := r.s.view.Load()
		return (len(v.history) == 0 || v.history[0].rev >= v.floor) && countTombstones(r.s) == left
	})
}

// TestTombstones: tombstones stay until all members have them, or for a limited time, also across
// restarts.
func TestTombstones(t *testing.T) {
	var ahead atomic.Int64
	a, b := pair(t, later(&ahead))
	for _, key := range []string{"/registry/pods/a", "/registry/events/a", "/registry/leases/x/a"} {
		put(t, a.s, key, "x")
		del(t, a.s, key)
	}
	a.forget(3)
	ahead.Add(int64(eventTombstoneKeep + time.Minute))
	a.forget(2)
	b.pull(a)
	a.s.SetStable(crdt.Vector{1: 1})
	a.forget(2)
	a.restart() // loses the memory-only keys
	a.forget(1)
	for b.pull(a) {
	}
	a.s.SetStable(b.s.Vector())
	a.forget(0)
	put(t, a.s, "/registry/pods/a", "x")
	del(t, a.s, "/registry/pods/a")
	a.forget(1)
	ahead.Add(int64(a.cfg.TombstoneKeep + 2*a.cfg.RevisionReserve)) // a crash skips the reserve
	a.forget(0)
	a.restart() // the tombstones may come back, but only for a while
	a.forget(0)
}

// longPartition returns three replicas. The last was partitioned for so long that the first two
// have forgotten their deletes from that time. All started with /registry/x/0 to 9. Then the first
// deleted 0 to 4, and the last wrote.
func longPartition(t *testing.T) *cluster {
	var ahead atomic.Int64
	c := newCluster(t, 1, 3, later(&ahead))
	a, b, away := c.replicas[0], c.replicas[1], c.replicas[2]
	for i := range 10 {
		put(t, a.s, fmt.Sprint("/registry/x/", i), fmt.Sprintf(`{"apiVersion":"v1","kind":"ConfigMap","metadata":{"uid":"%d"},"data":{"a":"0"}}`, i))
	}
	c.settle()
	for _, r := range c.replicas {
		r.hangUp(away)
		away.hangUp(r)
	}
	for i := range 5 {
		del(t, a.s, fmt.Sprint("/registry/x/", i))
	}
	put(t, a.s, "/registry/y", "here")
	for b.pull(a) || a.pull(b) {
	}
	ahead.Add(int64(a.cfg.TombstoneKeep + 2*a.cfg.RevisionReserve))
	for _, r := range []*replica{a, b} {
		r.forget(0)
	}
	put(t, away.s, "/registry/x/0", `{"apiVersion":"v1","kind":"ConfigMap","metadata":{"uid":"0"},"data":{"a":"1"}}`)
	put(t, away.s, "/registry/x/9", `{"apiVersion":"v1","kind":"ConfigMap","metadata":{"uid":"9"},"data":{"a":"1"}}`)
	put(t, away.s, "/registry/z", "there")
	return c
}

// TestForgottenIsInherited: a replica that was filled from a snapshot has the sender's forgotten
// deletes and rejects the same peers.
func TestForgottenIsInherited(t *testing.T) {
	c := longPartition(t)
	a, b, away := c.replicas[0], c.replicas[1], c.replicas[2]
	b.begin(a)
	if b.s.Digest() != a.s.Digest() {
		t.Errorf("bootstrapped, its digest is %s, want %s", b.s.Digest(), a.s.Digest())
	}
	for range 2 {
		if _, err := b.s.Tail(t.Context(), away.s.Vector()); !errors.Is(err, ErrForgotten) {
			t.Fatalf("tail for the partitioned replica: got %v, want ErrForgotten", err)
		}
		b.restart()
	}
	if tail, err := b.s.Tail(t.Context(), nil); err != nil {
		t.Errorf("tail for a new replica: %v", err)
	} else {
		tail.Close()
	}
}

// TestForgottenStaysDeleted: an update that was concurrent with a now forgotten delete does not
// bring the object back.
func TestForgottenStaysDeleted(t *testing.T) {
	c := longPartition(t)
	a, away := c.replicas[0], c.replicas[2]
	for a.pull(away) {
	}
	a.drain()
	if got := get(t, a.s, "/registry/x/0", 0); got != "<none>" {
		t.Errorf("the deleted key is back: %s", got)
	}
	if got := get(t, a.s, "/registry/z", 0); got != "there" {
		t.Errorf("the new key is %s", got)
	}
}

// TestMemoryComesBack: a restart loses the memory-only keys. Peers send them again, including those
// that the restarted replica wrote.
func TestMemoryComesBack(t *testing.T) {
	a, b := pair(t, nil)
	put(t, a.s, "/registry/leases/x/a", "mine")
	put(t, b.s, "/registry/events/b", "theirs")
	a.settle()
	_, before := a.s.origins()
	a.restart()
	if _, after := a.s.origins(); after == before || a.s.Vector()[before] != 0 {
		t.Fatalf("memory origin is %s after a restart, was %s; version vector %v; want the old origin dropped", after, before, a.s.Vector())
	}
	if got := get(t, a.s, "/registry/leases/x/a", 0); got != "<none>" {
		t.Fatalf("a memory-only key survived the restart: %s", got)
	}
	a.settle()
	a.check()
	if got := get(t, a.s, "/registry/leases/x/a", 0); got != "mine" {
		t.Errorf("the key that the peer sent back is %s, want mine", got)
	}
}

// TestPowerLossWhileApplying simulates power losses at random moments of Apply. The version vector
// must never cover a lost change.
func TestPowerLossWhileApplying(t *testing.T) {
	c := newCluster(t, 1, 2, func(cfg *Config) {
		cfg.MemTableBytes = 64 << 10 // many flushes
		cfg.HistoryEntries = 300     // many compactions
	})
	a, b := c.replicas[0], c.replicas[1]
	stop, done := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(done)
		for n := 0; ; n++ {
			select {
			case <-stop:
				return
			default:
			}
			if err := tryPut(t, a.s, fmt.Sprint("/registry/pods/", n%50), fmt.Sprintf("%d %0500d", n, n)); err != nil {
				t.Error(err)
				return
			}
			if n%5 == 0 {
				_, _ = a.s.Txn(t.Context(), Txn{Then: []Op{{Kind: OpDelete, Key: fmt.Append(nil, "/registry/pods/", n%50)}}})
			}
		}
	}()
	rng := rand.New(rand.NewPCG(1, 1))
	crash := func(i int) {
		acked := b.s.Vector()
		cfg := b.cfg
		cfg.FS = b.fs.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: rng.IntN(101), RNG: rng})
		s, stop := start(t, cfg)
		defer stop()
		if !s.Vector().Includes(durableOrigins(acked)) {
			t.Errorf("crash %d: version vector is %v, was %v", i, s.Vector(), acked)
		}
		checkIncluded(t, i, s, a.s)
	}
	for i := range 300 {
		if f, _, err := b.tail(a).poll(); err != nil {
			t.Fatal(err)
		} else if f.Vector != nil || f.PartialSnapshot {
			applied := make(chan error, 1)
			go func() { applied <- b.s.Apply(t.Context(), f.Records, f.Vector) }()
			if i%20 == 0 {
				crash(i)
			}
			if err := <-applied; err != nil {
				t.Fatal(err)
			}
		}
	}
	close(stop)
	<-done
}

// checkIncluded checks that s has every key of from that its version vector covers.
func checkIncluded(t *testing.T, i int, s, from *Store) {
	t.Helper()
	included := s.Vector()
	from.view.Load().items.Ascend(func(it *item) bool {
		if !classOf(it.key).counted() || !included.Covers(it.newest().dot) {
			return true
		}
		mine, ok := s.view.Load().items.Get(&item{key: it.key})
		if !ok {
			t.Errorf("crash %d: %s is covered by the version vector but missing", i, it.key)
			return true
		}
		r, err := s.record(mine.newest())
		if err != nil || !r.Covers(it.newest().dot) {
			t.Errorf("crash %d: %s is %v, %v, and lacks change %s, which the version vector covers", i, it.key, r, err, it.newest().dot)
		}
		return true
	})
}

// TestForgottenIsOutOfHistory: a tombstone is not removed while the retained history, which is
// trimmed in steps, still has its entry. A peer that continued from that history would skip the
// delete but add it to its version vector.
func TestForgottenIsOutOfHistory(t *testing.T) {
	var ahead atomic.Int64
	a, b := pair(t, later(&ahead))
	put(t, a.s, "/registry/x", "there")
	put(t, a.s, "/registry/y", "x")
	for b.pull(a) {
	}
	b.hangUp(a)
	a.compact()
	eventually(t, "the create to be trimmed", func() bool { return len(a.s.view.Load().history) == 1 })
	del(t, a.s, "/registry/x")
	put(t, a.s, "/registry/z", "x")
	ahead.Add(int64(a.cfg.TombstoneKeep + 2*a.cfg.RevisionReserve))
	var f Frame
	err := a.s.submit(t.Context(), &request{do: func(c *committer, _ *batch) error {
		c.setFloor(c.head.rev)
		a.s.view.Store(c.freeze())
		c.trim(1)
		c.purgeTombstones()
		a.s.view.Store(c.freeze())
		tail, err := a.s.Tail(t.Context(), b.s.Vector())
		if err != nil {
			return err
		}
		defer tail.Close()
		f, _, err = tail.poll()
		return err
	}})
	if err != nil {
		t.Fatal(err)
	}
	if err := b.s.Apply(t.Context(), f.Records, f.Vector); err != nil {
		t.Fatal(err)
	}
	if got := get(t, b.s, "/registry/x", 0); got != "<none>" {
		t.Errorf("the deleted key is %s on a replica with version vector %s", got, b.vector(b.s.Vector()))
	}
}
