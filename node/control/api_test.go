package control

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/mootkube/moot/gossip/store"
	"github.com/mootkube/moot/gossip/store/storetest"
)

// On a node, the values of Secrets are shown only on request.
func TestConflictsHideSecrets(t *testing.T) {
	d := newDaemon(t)
	d.control.Open(d.controls)
	storetest.Put(t, d.db, store.ConflictPrefix+"1", `{"key":"/registry/configmaps/d/c","path":".data[\"a\"]","lost":"open"}`)
	storetest.Put(t, d.db, store.ConflictPrefix+"2", `{"key":"/registry/secrets/d/s","path":".data[\"a\"]","lost":"closed1","kept":"closed2"}`)
	for secrets, want := range map[bool]string{false: `"open"  "(not shown)" "(not shown)"`, true: `"open"  "closed1" "closed2"`} {
		list, err := d.Conflicts(t.Context(), secrets)
		if err != nil || len(list) != 2 {
			t.Fatalf("%+v: %v", list, err)
		}
		if got := fmt.Sprintf("%s %s %s %s", list[0].Lost, list[0].Kept, list[1].Lost, list[1].Kept); got != want {
			t.Errorf("secrets %v: %s", secrets, got)
		}
	}
}

// Permission to list conflicts does not reveal Secrets. Values that controllers rewrite are
// omitted.
func TestConflictsOverTheAPI(t *testing.T) {
	d := newDaemon(t)
	ask := func() (int, string) {
		w := httptest.NewRecorder()
		d.control.APIPaths()[ConflictsPath].ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), http.MethodGet, ConflictsPath, nil))
		return w.Code, w.Body.String()
	}
	if code, text := ask(); code != http.StatusServiceUnavailable || !strings.Contains(text, "starting") {
		t.Errorf("before the store is open: %d, %s", code, text)
	}
	d.control.Open(d.controls)
	storetest.Put(t, d.db, store.ConflictPrefix+"1", `{"key":"/registry/configmaps/d/c","path":".data[\"a\"]","lost":"open1","kept":"open2"}`)
	storetest.Put(t, d.db, store.ConflictPrefix+"2", `{"key":"/registry/secrets/d/s","path":".data[\"a\"]","lost":"closed1","kept":"closed2"}`)
	storetest.Put(t, d.db, store.ConflictPrefix+"3", `{"key":"/moot/members/1","path":".a","lost":"closed3"}`)
	storetest.Put(t, d.db, store.ConflictPrefix+"4", `{"key":"/registry/pods/d/p","path":".status.phase","lost":"observed"}`)
	code, text := ask()
	if code != http.StatusOK || strings.Contains(text, "observed") || strings.Contains(text, "closed") || strings.Count(text, "(not shown)") != 3 {
		t.Errorf("status %d: %s", code, text)
	}
	for _, want := range []string{"open1", "open2", "/registry/secrets/d/s", "/moot/members/1"} {
		if !strings.Contains(text, want) {
			t.Errorf("%s is missing in %s", want, text)
		}
	}
}
