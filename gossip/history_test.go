package gossip_test

import (
	"fmt"
	"testing"

	"github.com/mootkube/moot/gossip/store"
)

// sharing starts three connected machines that share one history.
func sharing(t *testing.T) []*machine {
	a := newAuthority(t)
	var all []*machine
	for i := range 3 {
		m := newMachine(t, a, i+1, fmt.Sprintf("n%d", i+1))
		m.shared = true
		all = append(all, m)
	}
	all[0].start()
	for _, m := range all[1:] {
		m.start(all[0].addr)
	}
	eventually(t, "the nodes know each other and share one history", func() bool {
		for _, m := range all {
			if m.alive() < len(all) {
				return false
			}
		}
		return sameRevisions(all...)
	})
	return all
}

// sameRevisions reports whether all machines are at the same position in the same history.
func sameRevisions(all ...*machine) bool {
	want := all[0].store.Position()
	for _, m := range all {
		at := m.store.Position()
		if len(at.Terms) == 0 || at.Terms.Last() != want.Terms.Last() || m.store.Revision() != all[0].store.Revision() {
			return false
		}
	}
	return true
}

func TestMembersShareOneHistory(t *testing.T) {
	all := sharing(t)
	for i := range 60 {
		all[i%3].put("/registry/pods/one", fmt.Sprint(i))
		next := all[(i+1)%3]
		if err := next.store.Fresh(t.Context()); err != nil {
			t.Fatal(err)
		}
		if got := next.get("/registry/pods/one"); got != fmt.Sprint(i) {
			t.Fatalf("%s reads %s after %d was written through another node", next.name, got, i)
		}
	}
	// Read an object on one node and update it on the next.
	for i := range 30 {
		r, err := all[i%3].store.Range(t.Context(), store.RangeRequest{Key: []byte("/registry/pods/one")})
		if err != nil {
			t.Fatal(err)
		}
		res, err := all[(i+1)%3].store.Txn(t.Context(), store.Txn{
			If:   []store.Compare{{Key: r.KVs[0].Key, Target: store.TargetMod, Int: r.KVs[0].ModRevision}},
			Then: []store.Op{{Kind: store.OpPut, Key: r.KVs[0].Key, Value: []byte("x")}},
		})
		if err != nil || !res.Succeeded {
			t.Fatalf("update of the object just read: %+v, %v", res, err)
		}
		if err := all[(i+1)%3].store.Fresh(t.Context()); err != nil {
			t.Fatal(err)
		}
		if err := all[(i+1)%3].store.Await(t.Context(), res.Revision); err != nil {
			t.Fatal(err)
		}
		if err := all[(i+1)%3].store.Fresh(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	eventually(t, "all nodes have the same revision", func() bool { return sameRevisions(all...) && agreed(all...) })
}

// Without the leader, the others keep writing. It catches up when it returns.
func TestSharedHistorySurvivesTheLeader(t *testing.T) {
	all := sharing(t)
	all[1].put("/registry/pods/before", "1")
	all[0].stop()
	all[1].put("/registry/pods/after", "1")
	all[2].put("/registry/pods/after", "2")
	all[0].start(all[1].addr)
	eventually(t, "the old leader catches up", func() bool { return sameRevisions(all...) && all[0].get("/registry/pods/after") == "2" })
}

// Members that assigned their own revisions switch to one history, with all their data, once all
// support it.
func TestSeparateHistoriesBecomeOne(t *testing.T) {
	a := newAuthority(t)
	var all []*machine
	for i := range 3 {
		m := newMachine(t, a, i+1, fmt.Sprintf("n%d", i+1))
		all = append(all, m)
	}
	all[0].start()
	all[1].start(all[0].addr)
	all[2].start(all[0].addr)
	for i, m := range all {
		m.put(fmt.Sprintf("/registry/pods/%d", i), "1")
	}
	eventually(t, "stores are equal", func() bool { return agreed(all...) })
	for i, m := range all {
		m.stop()
		m.shared = true
		m.start(all[(i+1)%3].addr)
		for k := range 20 {
			all[k%3].put(fmt.Sprintf("/registry/pods/%d-%d", i, k), "1") // old and new members run side by side
		}
	}
	eventually(t, "the nodes share one history", func() bool { return sameRevisions(all...) && agreed(all...) })
	for i := range 3 {
		for k := range 20 {
			if all[0].get(fmt.Sprintf("/registry/pods/%d-%d", i, k)) != "1" {
				t.Errorf("pod %d-%d is missing", i, k)
			}
		}
	}
}

// A member that assigns its own revisions was down while the others switched to one history. Its
// data is merged, writes replicate in both directions, and it adopts their history once it supports
// that.
func TestOlderMemberReturns(t *testing.T) {
	a := newAuthority(t)
	var all []*machine
	for i := range 4 {
		all = append(all, newMachine(t, a, i+1, fmt.Sprintf("n%d", i+1)))
	}
	all[0].start()
	for _, m := range all[1:] {
		m.start(all[0].addr)
	}
	all[0].put("/registry/pods/old", "1")
	eventually(t, "stores are equal", func() bool { return agreed(all...) })
	late, others := all[3], all[:3]
	for _, m := range others {
		m.stop()
		m.shared = true
	}
	late.put("/registry/pods/late", "1")
	late.stop()
	others[0].start()
	for _, m := range others[1:] {
		m.start(others[0].addr)
	}
	eventually(t, "the others share one history", func() bool { return sameRevisions(others...) })
	others[1].put("/registry/pods/new", "1")

	late.start(others[0].addr)
	eventually(t, "each node has the others' writes", func() bool {
		return agreed(all...) && late.get("/registry/pods/new") == "1" && others[2].get("/registry/pods/late") == "1"
	})
	for i := range 40 {
		all[i%4].put(fmt.Sprintf("/registry/pods/mixed-%d", i), "1")
	}
	eventually(t, "stores are equal, including the older member's", func() bool { return agreed(all...) })

	late.stop()
	late.shared = true
	late.start(others[0].addr)
	eventually(t, "all share one history", func() bool { return sameRevisions(all...) && agreed(all...) })
	for i := range 40 {
		if key := fmt.Sprintf("/registry/pods/mixed-%d", i); others[0].get(key) != "1" {
			t.Errorf("%s is missing", key)
		}
	}
}
