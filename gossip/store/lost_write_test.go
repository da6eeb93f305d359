package store

import (
	"fmt"
	"strings"
	"testing"

	"github.com/mootkube/moot/gossip/term"
)

// TestLostWriteKeepsVersion: a leader fails during an update and returns after others have changed
// the object. Its update loses, the object keeps its revision, and the update's fields do not come
// back with the node's later writes.
func TestLostWriteKeepsVersion(t *testing.T) {
	const key = "/registry/example.com/widgets/default/x"
	generation := 0
	object := func(spec string) string {
		generation++
		return fmt.Sprintf(`{"apiVersion":"example.com/v1","kind":"Widget","metadata":{"name":"x","uid":"u","generation":%d},"spec":{%s}}`, generation, spec)
	}
	failed, next := member(t, 1), member(t, 2)
	first := term.ID{Number: 1, Leader: 1}
	lead(t, failed, first, next)
	failed.Confirm(first, 1<<62)
	put(t, failed, key, object(`"a":"0"`))
	follow(t, failed, next, first).pull()
	put(t, failed, key, object(`"a":"1"`)) // not replicated

	second := term.ID{Number: 2, Leader: 2}
	if err := next.Promise(t.Context(), second); err != nil {
		t.Fatal(err)
	}
	if _, err := next.Lead(t.Context(), second, failed.Revision()); err != nil {
		t.Fatal(err)
	}
	next.Confirm(second, 1<<62)
	generation--
	put(t, next, key, object(`"a":"2"`))

	m := &meeting{t: t}
	before := content(t, next)[key]
	m.merge(failed, next)
	if after := content(t, next)[key]; after.ModRevision != before.ModRevision || string(after.Value) != string(before.Value) {
		t.Errorf("%s at %d became %s at %d", before.Value, before.ModRevision, after.Value, after.ModRevision)
	}
	if conflicts, err := next.Conflicts(t.Context()); err != nil || len(conflicts) != 1 || !strings.Contains(string(conflicts[0].Lost), "1") {
		t.Errorf("conflicts %+v, %v", conflicts, err)
	}

	put(t, next, key, object(``))
	put(t, failed, key, object(`"a":"1","b":"1"`))
	m.merge(failed, next)
	if got := get(t, next, key, 0); !strings.Contains(got, `"spec":{"b":"1"}`) {
		t.Errorf("the final object is %s, want only field b in its spec", got)
	}
}
