package dashboard

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"reflect"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
)

func get(t *testing.T, p http.Handler, host, path string) *httptest.ResponseRecorder {
	t.Helper()
	req := httptest.NewRequestWithContext(t.Context(), http.MethodGet, path, nil)
	req.Host = host
	w := httptest.NewRecorder()
	p.ServeHTTP(w, req)
	return w
}

func TestHosts(t *testing.T) {
	p := New(Record{Title: "hosts"})
	for host, want := range map[string]int{
		"127.0.0.1:8001": 200, "127.0.0.1": 200, "localhost:8001": 200, "LOCALHOST": 200, "[::1]:8001": 200, "127.9.9.9:1": 200,
		"": 403, "example.org": 403, "example.org:8001": 403, "localhost.example.org": 403, "127.0.0.1.example.org": 403,
		"192.0.2.1:8001": 403, "[2001:db8::1]:8001": 403, "[::1": 403, "localhost:80:80": 403,
	} {
		for _, path := range []string{"/", "/record", "/file"} {
			w := get(t, p, host, path)
			if w.Code != want {
				t.Errorf("host %q, %s: status %d, want %d", host, path, w.Code, want)
			}
			if origin := w.Header().Get("Access-Control-Allow-Origin"); origin != "" {
				t.Errorf("host %q, %s: cross-origin reads are allowed: %q", host, path, origin)
			}
		}
	}
}

func TestOnlyReads(t *testing.T) {
	p := New(Record{})
	for _, method := range []string{http.MethodPost, http.MethodPut, http.MethodDelete} {
		req := httptest.NewRequestWithContext(t.Context(), method, "/record", nil)
		req.Host = "localhost"
		w := httptest.NewRecorder()
		p.ServeHTTP(w, req)
		if w.Code != http.StatusMethodNotAllowed {
			t.Errorf("%s: status %d", method, w.Code)
		}
	}
}

// browser imitates the state that a page keeps, following page/record.js.
type browser struct {
	sent
	nodes [][]Node
}

func (b *browser) poll(t *testing.T, p http.Handler) {
	t.Helper()
	query := url.Values{"history": {b.History}, "from": {strconv.Itoa(len(b.nodes))}, "objects": {strconv.Itoa(b.ObjectsCount)}}
	var s sent
	if err := json.Unmarshal(get(t, p, "localhost", "/record?"+query.Encode()).Body.Bytes(), &s); err != nil {
		t.Fatal(err)
	}
	if s.Objects == nil && s.ObjectsCount == b.ObjectsCount {
		s.Objects = b.Objects
	}
	b.sent, b.nodes = s, b.nodes[:s.From]
	for _, m := range s.Moments {
		var nodes []Node
		if len(b.nodes) > 0 {
			nodes = b.nodes[len(b.nodes)-1]
		}
		b.nodes = append(b.nodes, apply(nodes, m))
	}
}

func apply(nodes []Node, m sentMoment) (now []Node) {
	changed := map[string]Node{}
	for _, n := range m.Nodes {
		changed[n.Name] = n
	}
	for _, name := range m.Gone {
		changed[name] = Node{}
	}
	for _, n := range nodes {
		if c, ok := changed[n.Name]; ok {
			n = c
			delete(changed, c.Name)
		}
		if n.Name != "" {
			now = append(now, n)
		}
	}
	for _, n := range m.Nodes {
		if _, ok := changed[n.Name]; ok {
			now = append(now, n)
		}
	}
	return now
}

// A browser that polls for changes ends up with the same data as one that fetches everything.
func TestChangesAddUp(t *testing.T) {
	whole := sample(5, 240, 12)
	whole.Moments[100].Nodes = whole.Moments[100].Nodes[:3] // members leave for a moment
	p := New(Record{Title: whole.Title, Began: whole.Began})
	b := &browser{}
	b.poll(t, p)
	for i, m := range whole.Moments {
		p.Update(func(r *Record) {
			r.Moments = append(r.Moments, m)
			if i%50 == 49 {
				r.Objects = &Objects{Pods: []Pod{{Name: strconv.Itoa(i)}}}
			}
		})
		if i%7 == 0 {
			b.poll(t, p)
			if i > 0 && len(b.Moments) != 7 {
				t.Fatalf("%d moments sent, want the 7 new ones", len(b.Moments))
			}
		}
	}
	p.Update(func(r *Record) { r.Ended, r.Events = true, whole.Events })
	b.poll(t, p)
	if !b.Ended || len(b.Events) != len(whole.Events) || b.Objects == nil || b.Objects.Pods[0].Name != "199" {
		t.Errorf("ended %t, %d events, objects %v", b.Ended, len(b.Events), b.Objects)
	}
	for i, m := range whole.Moments {
		if !reflect.DeepEqual(b.nodes[i], m.Nodes) {
			t.Fatalf("moment %d is %v, want %v", i, b.nodes[i], m.Nodes)
		}
	}
}

// A process that is restarted on the same port has a different history.
func TestOtherHistory(t *testing.T) {
	b := &browser{}
	b.poll(t, New(sample(5, 100, 3)))
	b.poll(t, New(sample(3, 120, 3)))
	if len(b.nodes) != 120 || len(b.nodes[0]) != 3 {
		t.Errorf("%d moments, the first with %d nodes; want 120 with 3", len(b.nodes), len(b.nodes[0]))
	}
}

func TestBounds(t *testing.T) {
	p := New(Record{})
	b := &browser{}
	served := 0
	for i := range 3 * maxStates / 20 {
		p.Update(func(r *Record) {
			m := Moment{At: float64(i), Nodes: make([]Node, 20), Load: &Load{Served: i, Failed: 1}}
			for n := range m.Nodes {
				m.Nodes[n] = Node{Name: "n" + strconv.Itoa(n), State: On, Side: 1}
			}
			if i == 1000 {
				m.Nodes[7].State = Off
			}
			r.Moments = append(r.Moments, m)
			r.Events = append(r.Events, Event{At: float64(i), Text: strconv.Itoa(i)})
		})
		served += i
		if i%1000 == 0 {
			b.poll(t, p)
		}
	}
	b.poll(t, p)
	r := p.Record()
	if n := countStates(r.Moments); n > maxStates || n < maxStates/2 {
		t.Errorf("%d states kept, want up to %d", n, maxStates)
	}
	if len(r.Events) != maxEvents || r.Events[maxEvents-1].At != r.Moments[len(r.Moments)-1].At {
		t.Errorf("%d events kept, the last at %g", len(r.Events), r.Events[len(r.Events)-1].At)
	}
	off, sum, before := 0, Load{}, -1.0
	for i, m := range r.Moments {
		if m.At <= before {
			t.Fatalf("moment %d is at %g, after one at %g", i, m.At, before)
		}
		before = m.At
		sum.Served, sum.Failed = sum.Served+m.Load.Served, sum.Failed+m.Load.Failed
		if m.Nodes[7].State == Off {
			off++
		}
		if !reflect.DeepEqual(m.Nodes, b.nodes[i]) {
			t.Fatalf("the browser's copy of moment %d differs", i)
		}
	}
	if off != 1 || sum.Served != served || sum.Failed != 3*maxStates/20 {
		t.Errorf("a node is off at %d moments, %d requests served, %d failed; want 1, %d, %d", off, sum.Served, sum.Failed, served, 3*maxStates/20)
	}
}

func TestConcurrentUse(t *testing.T) {
	p := New(sample(5, 20, 2))
	var group sync.WaitGroup
	for i := range 4 {
		group.Go(func() {
			for j := range 200 {
				p.Update(func(r *Record) {
					r.Moments = append(r.Moments, Moment{At: float64(100 + j), Nodes: []Node{{Name: "n1", State: On}}})
					r.Events[0].Recoveries = append(r.Events[0].Recoveries, Recovery{What: "it", Seconds: float64(i)})
				})
			}
		})
		group.Go(func() {
			b := &browser{}
			for range 50 {
				b.poll(t, p)
			}
		})
	}
	group.Wait()
	if r := p.Record(); len(r.Moments) != 820 || len(r.Events[0].Recoveries) != 802 {
		t.Errorf("%d moments and %d recoveries", len(r.Moments), len(r.Events[0].Recoveries))
	}
}

func TestWriteFile(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "out.html")
	if err := os.WriteFile(path, []byte("before"), 0o600); err != nil {
		t.Fatal(err)
	}
	r := sample(5, 240, 12)
	r.Title = "</script><script>alert(1)</script>{{style}}"
	if err := WriteFile(path, r); err != nil {
		t.Fatal(err)
	}
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if strings.Contains(string(text), "alert(1)</script>") {
		t.Error("a title closes the script element that contains the record")
	}
	if strings.Count(string(text), ":root {") != 3 {
		t.Error("a title was treated as markup")
	}
	for _, bad := range []string{dir, filepath.Join(dir, "absent", "out.html")} {
		if err := WriteFile(bad, r); err == nil {
			t.Errorf("%s was written", bad)
		}
	}
	r.Moments[3].At = 0 / (r.Moments[0].At - r.Moments[0].At) // not a number
	if err := WriteFile(path, r); err == nil {
		t.Error("a NaN time was written")
	}
	if after, err := os.ReadFile(path); err != nil || string(after) != string(text) {
		t.Errorf("the earlier file is gone or changed: %v", err)
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) != 1 {
		t.Errorf("files are left behind: %v, %v", left, err)
	}
}

// The page may show private data, so a strict umask must apply to it.
func TestWriteFileAppliesUmask(t *testing.T) {
	path := filepath.Join(t.TempDir(), "out.html")
	defer syscall.Umask(syscall.Umask(0o027))
	if err := WriteFile(path, Record{}); err != nil {
		t.Fatal(err)
	}
	info, err := os.Stat(path)
	if err != nil {
		t.Fatal(err)
	}
	if got := info.Mode().Perm(); got != 0o640 {
		t.Errorf("mode %o, want 640", got)
	}
}
