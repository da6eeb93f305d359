package witness

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"sync"
	"testing"

	"github.com/mootkube/moot/gossip/primary"
)

var (
	discard = slog.New(slog.DiscardHandler)
	none    primary.Record
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wantError(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("got %v, want an error with %q", err, text)
	}
}

func record(number uint64, leader string) primary.Record {
	member := primary.Member{Name: leader, ID: leader, StopsWithin: 1}
	return primary.Record{
		Ballot:     primary.Ballot{Number: number, Leader: leader},
		Components: []primary.Component{{Members: []primary.Member{member}, Witness: "w"}},
		Parked:     []primary.Parked{{Member: member, Identities: []string{"default/db-0"}}},
	}
}

func listen(t *testing.T) net.Listener {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	t.Cleanup(func() { _ = listener.Close() })
	return listener
}

type running struct {
	*Server
	address string
	stop    func()
}

func start(t *testing.T, dir string) running {
	t.Helper()
	s, err := Open(dir, discard)
	must(t, err)
	listener, served := listen(t), make(chan error, 1)
	ctx, cancel := context.WithCancel(t.Context())
	go func() { served <- s.Serve(ctx, listener, s.Token()) }()
	stop := sync.OnceFunc(func() {
		cancel()
		must(t, <-served)
		must(t, s.Close())
	})
	t.Cleanup(stop)
	return running{s, listener.Addr().String(), stop}
}

func (r running) client(t *testing.T, cluster string) *Client {
	t.Helper()
	c, err := NewClient(r.address, r.Token(), cluster)
	must(t, err)
	return c
}

// wantRecord returns the witness's ID.
func wantRecord(t *testing.T, c *Client, want primary.Record) string {
	t.Helper()
	id, got, err := c.Read(t.Context())
	must(t, err)
	if !reflect.DeepEqual(got, want) {
		t.Errorf("the witness has %+v, want %+v", got, want)
	}
	return id
}

// put calls the handler without a network.
func put(s *Server, body []byte) int {
	r, w := httptest.NewRequest(http.MethodPut, "/", bytes.NewReader(body)), httptest.NewRecorder()
	r.SetPathValue("cluster", "c")
	s.replace(w, r)
	return w.Code
}

func encode(t testing.TB, m message) []byte {
	t.Helper()
	body, err := json.Marshal(m)
	must(t, err)
	return body
}

func TestReplace(t *testing.T) {
	have := record(5, "b")
	for _, c := range []struct {
		name, idSuffix string
		seen           primary.Ballot
		next           primary.Record
		refusal        string
	}{
		{"a later ballot", "", have.Ballot, record(6, "a"), ""},
		{"the same ballot, formed", "", have.Ballot, have.Form(), ""},
		{"the same record", "", have.Ballot, have, "has changed"},
		{"an earlier ballot", "", have.Ballot, record(4, "c"), "has changed"},
		{"saw nothing", "", none.Ballot, record(6, "a"), "has changed"},
		{"saw another leader", "", record(5, "a").Ballot, record(6, "a"), "has changed"},
		{"another witness", "x", have.Ballot, record(6, "a"), "is another one"},
		{"no members", "", have.Ballot, primary.Record{Ballot: record(6, "a").Ballot}, "no members"},
	} {
		t.Run(c.name, func(t *testing.T) {
			client := start(t, t.TempDir()).client(t, "c")
			id := wantRecord(t, client, none)
			must(t, client.Replace(t.Context(), id, none.Ballot, have))
			if err := client.Replace(t.Context(), id+c.idSuffix, c.seen, c.next); c.refusal == "" {
				must(t, err)
				wantRecord(t, client, c.next)
			} else {
				wantError(t, err, c.refusal)
				wantRecord(t, client, have)
			}
		})
	}
}

func TestOneOfRacingCallersWins(t *testing.T) {
	client := start(t, t.TempDir()).client(t, "c")
	id, have := wantRecord(t, client, none), none
	for range 3 {
		const callers = 8
		winners := make(chan primary.Record, callers)
		var group sync.WaitGroup
		for i := range callers {
			group.Go(func() {
				next := record(have.Ballot.Number+1, fmt.Sprint(i))
				if err := client.Replace(t.Context(), id, have.Ballot, next); err != nil {
					wantError(t, err, "has changed")
				} else {
					winners <- next
				}
			})
		}
		group.Wait()
		if len(winners) != 1 {
			t.Fatalf("%d callers won", len(winners))
		}
		have = <-winners
		wantRecord(t, client, have)
	}
}

func TestRestartKeepsEverything(t *testing.T) {
	dir, clusters := filepath.Join(t.TempDir(), "new"), []string{"a", "a/b", "ä %2F?#"}
	first, id := start(t, dir), ""
	for _, name := range clusters {
		client := first.client(t, name)
		id = wantRecord(t, client, none)
		must(t, client.Replace(t.Context(), id, none.Ballot, record(1, name)))
	}
	first.stop()
	second := start(t, dir)
	for _, name := range clusters {
		if wantRecord(t, second.client(t, name), record(1, name)) != id || second.Token() != first.Token() {
			t.Error("the ID or the token has changed")
		}
	}
	info, err := os.Stat(second.file)
	must(t, err)
	if info.Mode() != 0o600 {
		t.Errorf("the file with the token has mode %v", info.Mode())
	}
}

func TestLostDirectoryGivesANewID(t *testing.T) {
	dir := t.TempDir()
	first := start(t, dir)
	client := first.client(t, "c")
	id := wantRecord(t, client, none)
	must(t, client.Replace(t.Context(), id, none.Ballot, record(1, "a")))
	must(t, os.RemoveAll(dir))
	// What is not on disk is neither confirmed nor served.
	wantError(t, client.Replace(t.Context(), id, record(1, "a").Ballot, record(2, "a")), "store the witness's records")
	wantRecord(t, client, record(1, "a"))
	first.stop()

	client = start(t, dir).client(t, "c")
	if wantRecord(t, client, none) == id {
		t.Error("the ID is the same")
	}
	wantError(t, client.Replace(t.Context(), id, none.Ballot, record(2, "b")), "lost its data")
}

func TestDamagedFile(t *testing.T) {
	for name, content := range map[string]string{
		"empty":      "",
		"truncated":  `{"id":"x","tok`,
		"no ID":      `{"token":"` + token + `","records":{}}`,
		"no token":   `{"id":"x","records":{}}`,
		"no records": `{"id":"x","token":"` + token + `"}`,
		"bad record": `{"id":"x","token":"` + token + `","records":{"c":1}}`,
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			file := filepath.Join(dir, "witness.json")
			must(t, os.WriteFile(file, []byte(content), 0o600))
			_, err := Open(dir, discard)
			wantError(t, err, file+" is damaged; delete it")
			must(t, os.Remove(file))
			start(t, dir)
		})
	}
}

func TestOneServerPerDirectory(t *testing.T) {
	dir := t.TempDir()
	first := start(t, dir)
	id := wantRecord(t, first.client(t, "c"), none)
	_, err := Open(dir, discard)
	wantError(t, err, "another witness uses")
	first.stop()
	if put(first.Server, encode(t, message{ID: id, Record: record(1, "a")})) == http.StatusOK {
		t.Error("a late request wrote to the unlocked directory")
	}
	wantRecord(t, start(t, dir).client(t, "c"), none)
}

func TestLimitOfClusters(t *testing.T) {
	s := start(t, t.TempDir())
	s.mu.Lock()
	for i := range maxClusters {
		s.stored.Records[fmt.Sprint(i)] = record(1, "a")
	}
	s.mu.Unlock()
	extra := s.client(t, "extra")
	id := wantRecord(t, extra, none)
	wantError(t, extra.Replace(t.Context(), id, none.Ballot, record(1, "a")), "limit")
	wantRecord(t, extra, none)
	must(t, s.client(t, "0").Replace(t.Context(), id, record(1, "a").Ballot, record(2, "a")))
}

func TestBadClusterNames(t *testing.T) {
	s := start(t, t.TempDir())
	for _, name := range []string{"\xff", strings.Repeat("x", maxName+1)} {
		client := s.client(t, name)
		wantError(t, client.Replace(t.Context(), wantRecord(t, client, none), none.Ballot, record(1, "a")), "name of a cluster")
	}
}

func TestGarbageChangesNothing(t *testing.T) {
	s := start(t, t.TempDir())
	client := s.client(t, "c")
	valid := string(encode(t, message{ID: wantRecord(t, client, none), Record: record(1, "a")}))
	for _, c := range []struct{ body, want string }{
		{"", "read the record"},
		{"\x00\xff", "read the record"},
		{`{"record":[]}`, "read the record"},
		{valid[:len(valid)-1], "read the record"},
		{valid + "x", "read the record"},
		{"null", "no members"},
		{strings.Replace(valid, "db-0", strings.Repeat("<", maxBody/6), 1), "too large"},
	} {
		_, err := client.call(t.Context(), http.MethodPut, []byte(c.body))
		wantError(t, err, c.want)
	}
	if code := put(s.Server, []byte(valid+strings.Repeat(" ", maxBody))); code != http.StatusBadRequest {
		t.Errorf("status %d for a body over the limit", code)
	}
	wantRecord(t, client, none)
}

// A body is either refused and changes nothing, or is stored and read back unchanged after a
// restart.
func FuzzReplace(f *testing.F) {
	have := record(1, "a")
	f.Add(encode(f, message{ID: "w", Seen: have.Ballot, Record: record(2, "b")}))
	f.Add(encode(f, message{ID: "w", Record: record(2, "b")}))
	f.Add([]byte(`{"id":"w","record":{"components":[null]}}`))
	file := filepath.Join(f.TempDir(), "witness.json")
	f.Fuzz(func(t *testing.T, body []byte) {
		s := &Server{file: file, log: discard, stored: stored{ID: "w", Token: token, Records: map[string]primary.Record{"c": have}}}
		code := put(s, body)
		got := s.stored.Records["c"]
		if code != http.StatusOK {
			if code >= http.StatusInternalServerError || !reflect.DeepEqual(got, have) {
				t.Fatalf("status %d, record %+v", code, got)
			}
			return
		}
		restarted := &Server{file: file}
		must(t, restarted.load())
		again := restarted.stored.Records["c"]
		if !got.Newer(have) || !bytes.Equal(encode(t, message{Record: got}), encode(t, message{Record: again})) {
			t.Fatalf("stored %+v, loaded %+v", got, again)
		}
	})
}
