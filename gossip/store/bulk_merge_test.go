package store

import (
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// bulkFrame returns b's changes for a, as one frame that a ingests as a table.
func bulkFrame(t *testing.T, a, b *replica) Frame {
	t.Helper()
	for i := range 3 {
		put(t, b.s, fmt.Sprint("/registry/configmaps/big", i), strings.Repeat("x", 900<<10))
	}
	a.hangUp(b)
	b.hangUp(a)
	f, _, err := a.tail(b).poll()
	a.hangUp(b)
	if err != nil {
		t.Fatal(err)
	}
	return f
}

// interruptIngest opens a and captures its disk after a table is ingested and before the rest of
// the batch is written.
func interruptIngest(t *testing.T, a *replica) (s *Store, crash func()) {
	t.Helper()
	var crashed *vfs.MemFS
	fs := &linkedFS{MemFS: a.fs, linked: func() {}, taken: func() {}}
	a.stop()
	a.cfg.FS = fs
	s, stop := start(t, a.cfg)
	fs.taken = sync.OnceFunc(func() { crashed = a.fs.CrashClone(vfs.CrashCloneCfg{}) })
	return s, func() {
		t.Helper()
		stop()
		if crashed == nil {
			t.Fatal("no table was ingested")
		}
		a.fs = crashed
		a.reopen(true)
	}
}

func clearRun(t *testing.T, r *replica) {
	t.Helper()
	if err := os.Remove(r.cfg.RunFile); err != nil {
		t.Fatal(err)
	}
}

// TestBulkWhenMaybeRestored: a replica whose disk may be restored, now or after its next boot,
// ingests a table and records a conflict as its first local change.
func TestBulkWhenMaybeRestored(t *testing.T) {
	for _, trusted := range []bool{false, true} {
		t.Run(fmt.Sprint("trusted=", trusted), func(t *testing.T) {
			a, b := pair(t, withRunFile(t))
			put(t, a.s, "/registry/configmaps/x", configMap("1"))
			a.settle()
			put(t, a.s, "/registry/configmaps/x", configMap("here"))
			put(t, b.s, "/registry/configmaps/x", configMap("there"))
			f := bulkFrame(t, a, b)
			clearRun(t, a)
			s, crash := interruptIngest(t, a)
			if trusted {
				if err := s.KeepOrigin(t.Context()); err != nil {
					t.Fatal(err)
				}
			}
			if err := s.Apply(t.Context(), onWire(t, f.Records), f.Vector); err != nil {
				t.Fatal(err)
			}
			crash()
			put(t, a.s, "/registry/configmaps/y", "x")
			a.settle()
			a.check()
			a.checkCovered()
		})
	}
}

// checkCovered checks that every replica's version vector covers all its changes.
func (c *cluster) checkCovered() {
	c.t.Helper()
	for _, r := range c.replicas {
		v := r.s.Vector()
		r.s.view.Load().items.Ascend(func(it *item) bool {
			if d := it.newest().dot; !v.Covers(d) {
				c.t.Errorf("replica %d has %s with dot %s, which its version vector does not cover", r.id, it.key, r.dot(d))
			}
			return true
		})
		if len(r.s.Uncovered()) > 0 {
			c.t.Errorf("replica %d has changes %v that its version vector does not cover", r.id, r.s.Uncovered())
		}
	}
}

// TestBulkConflict: while it ingests a table, a replica merges an object that both sides of a
// partition edited. The history is trimmed, so no other replica records the conflict.
func TestBulkConflict(t *testing.T) {
	a, b := pair(t, nil)
	put(t, a.s, "/registry/configmaps/x", configMap("1"))
	a.settle()
	put(t, a.s, "/registry/configmaps/x", configMap("here"))
	put(t, b.s, "/registry/configmaps/x", configMap("there"))
	a.forget(0)
	f := bulkFrame(t, a, b)
	s, crash := interruptIngest(t, a)
	if err := s.Apply(t.Context(), onWire(t, f.Records), f.Vector); err != nil {
		t.Fatal(err)
	}
	crash()
	a.settle()
	a.check()
	for _, r := range a.replicas {
		if all, err := r.s.Conflicts(t.Context()); err != nil || len(all) != 1 {
			t.Errorf("replica %d lists %d conflicts, %v", r.id, len(all), err)
		}
	}
}

// TestBulkReplacesObject: both sides of a partition created an object with the same name. The older
// object replaces the other, which takes two changes on the replica that ingests a table.
func TestBulkReplacesObject(t *testing.T) {
	a, b := pair(t, nil)
	put(t, a.s, "/registry/configmaps/first", "x")
	a.settle()
	object := func(uid string) string {
		return fmt.Sprintf(`{"apiVersion":"v1","kind":"ConfigMap","metadata":{"uid":%q}}`, uid)
	}
	put(t, b.s, "/registry/configmaps/x", object("there"))
	put(t, a.s, "/registry/configmaps/x", object("here"))
	f := bulkFrame(t, a, b)
	s, crash := interruptIngest(t, a)
	if err := s.Apply(t.Context(), onWire(t, f.Records), f.Vector); err != nil {
		t.Fatal(err)
	}
	crash()
	a.settle()
	a.check()
	for _, r := range a.replicas {
		if got := get(t, r.s, "/registry/configmaps/x", 0); got != object("there") {
			t.Errorf("replica %d has %s", r.id, got)
		}
	}
}

// TestBulkSavesNewOrigin: one batch contains the first local change after a possible restore, and a
// table with a change that is merged with it.
func TestBulkSavesNewOrigin(t *testing.T) {
	a, b := pair(t, withRunFile(t))
	put(t, a.s, "/registry/configmaps/x", configMap("1"))
	a.settle()
	put(t, b.s, "/registry/configmaps/x", configMap("there"))
	f := bulkFrame(t, a, b)
	clearRun(t, a)
	s, crash := interruptIngest(t, a)
	var group sync.WaitGroup
	taken, first := make(chan struct{}), make(chan struct{})
	group.Go(func() {
		err := s.submit(t.Context(), &request{do: func(*committer, *batch) error { close(taken); <-first; return nil }})
		if err != nil {
			t.Error(err)
		}
	})
	<-taken
	group.Go(func() {
		if err := tryPut(t, s, "/registry/configmaps/x", configMap("here")); err != nil {
			t.Error(err)
		}
	})
	eventually(t, "put is queued", func() bool { return len(s.queue) == 1 })
	group.Go(func() {
		if err := s.Apply(t.Context(), onWire(t, f.Records), f.Vector); err != nil {
			t.Error(err)
		}
	})
	eventually(t, "frame is queued", func() bool { return len(s.queue) == 2 })
	close(first)
	group.Wait()
	crash()
	put(t, a.s, "/registry/configmaps/y", "x")
	a.settle()
	a.check()
	a.checkCovered()
}
