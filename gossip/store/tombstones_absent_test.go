package store

import (
	"fmt"
	"sync/atomic"
	"testing"
)

// TestTombstonesWaitForAbsentMembers: a tombstone stays until an absent member is back if that
// member knows the object. Other tombstones are removed.
func TestTombstonesWaitForAbsentMembers(t *testing.T) {
	var ahead atomic.Int64
	a, b := pair(t, later(&ahead))
	value := func(name string) string {
		return fmt.Sprintf(`{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":%q,"uid":%q}}`, name, name)
	}
	put(t, a.s, "/registry/x/before", value("before"))
	for b.pull(a) {
	}
	a.s.SetAway(LongAway)
	if err := a.s.submit(t.Context(), &request{do: func(c *committer, _ *batch) error { c.purgeTombstones(); return nil }}); err != nil {
		t.Fatal(err)
	}
	put(t, a.s, "/registry/x/after", value("after"))
	del(t, a.s, "/registry/x/before")
	del(t, a.s, "/registry/x/after")
	ahead.Add(int64(a.cfg.TombstoneKeep + 2*a.cfg.RevisionReserve))
	a.forget(1)
	if tail, err := a.s.Tail(t.Context(), b.s.Vector()); err != nil {
		t.Errorf("the returning replica is rejected: %v", err)
	} else {
		tail.Close()
	}
	for b.pull(a) {
	}
	if got := get(t, b.s, "/registry/x/before", 0); got != "<none>" {
		t.Errorf("the deleted key is %s on the replica that was away", got)
	}
	a.s.SetAway(NobodyAway)
	a.forget(0)
}
