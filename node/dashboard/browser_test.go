package dashboard

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

// patience bounds the wait for a browser on a busy machine.
const patience = 3 * time.Minute

// harness opens a page in a phone-width frame, runs the test's script, and posts the results.
const harness = `<!DOCTYPE html><iframe src="%s" style="width:360px;height:800px;border:0"></iframe><script>
const frame = document.querySelector("iframe");
const until = async (what, ready) => {
  for (let i = 0; !ready(); i++) {
    if (i === 3000) throw new Error("waited in vain until " + what);
    await new Promise((resolve) => setTimeout(resolve, 20));
  }
};
const send = (found) => fetch("/found", { method: "POST", body: JSON.stringify(found) });
frame.addEventListener("load", async () => {
  const page = frame.contentDocument;
  const found = {};
  try { await (%s)(page, found); } catch (error) { found.error = String(error); }
  const root = page.documentElement;
  found.text = page.body.innerText;
  found.titles = [...page.querySelectorAll("svg title")].map((title) => title.textContent);
  found.tags = [...new Set([...page.querySelectorAll("*")].map((element) => element.localName))];
  found.width = root.clientWidth;
  found.widest = Math.max(root.scrollWidth, ...[...page.querySelectorAll("body *:not(.unseen, thead *, thead)")].map((element) => Math.floor(element.getBoundingClientRect().right)));
  found.loaded = frame.contentWindow.performance.getEntriesByType("resource").map((entry) => entry.name);
  found.injected = Boolean(window.injected);
  send(found);
});
</script>`

type found struct {
	Error    string   `json:"error"`
	Text     string   `json:"text"`
	Titles   []string `json:"titles"`
	Tags     []string `json:"tags"`
	Width    int      `json:"width"`
	Widest   int      `json:"widest"`
	Loaded   []string `json:"loaded"`
	Injected bool     `json:"injected"`
}

// browse opens the handler's /page/ in a headless browser, runs script there, and returns the
// results.
func browse(t *testing.T, page http.Handler, script string) found {
	t.Helper()
	browser := findBrowser(t)
	results := make(chan found, 1)
	mux := http.NewServeMux()
	mux.Handle("/page/", http.StripPrefix("/page", page))
	mux.HandleFunc("GET /harness", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintf(w, harness, "/page/", script) })
	mux.HandleFunc("POST /found", func(_ http.ResponseWriter, r *http.Request) {
		var f found
		if err := json.NewDecoder(r.Body).Decode(&f); err != nil {
			f.Error = err.Error()
		}
		results <- f
	})
	server := httptest.NewServer(mux)
	defer server.Close()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	args := []string{
		"--headless", "--hide-scrollbars", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking",
		"--disable-component-update", "--disable-sync", "--user-data-dir=" + t.TempDir(), "--remote-debugging-port=0",
	}
	if os.Geteuid() == 0 {
		args = append(args, "--no-sandbox") // required when running as root
	}
	cmd := exec.CommandContext(ctx, browser, append(args, server.URL+"/harness")...)
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) } // lets it stop its child processes
	cmd.WaitDelay = 20 * time.Second
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() {
		cancel()
		_ = cmd.Wait() // it was interrupted
	}()
	select {
	case f := <-results:
		if f.Error != "" {
			t.Fatalf("%s; page text:\n%s", f.Error, f.Text)
		}
		return f
	case <-ctx.Done():
		t.Fatalf("%s reported nothing within %s", browser, patience)
		return found{}
	}
}

func findBrowser(t *testing.T) string {
	t.Helper()
	for _, name := range []string{"chromium", "chromium-browser", "google-chrome"} {
		if file, err := exec.LookPath(name); err == nil {
			return file
		}
	}
	t.Skip("needs chromium or google-chrome")
	return ""
}

// saved serves the page as a file that was opened from disk.
func saved(t *testing.T, r Record) http.Handler {
	t.Helper()
	text, err := file(r)
	if err != nil {
		t.Fatal(err)
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/" {
			t.Errorf("unexpected request for %s", r.URL)
		}
		_, _ = w.Write(text)
	})
}

func (f *found) check(t *testing.T, loads ...string) {
	t.Helper()
	if f.Injected {
		t.Error("a script injected through the record ran")
	}
	if f.Width != 360 || f.Widest > f.Width {
		t.Errorf("the page is %d pixels wide and its content extends to %d", f.Width, f.Widest)
	}
	for _, name := range f.Loaded {
		if file, _, _ := strings.Cut(path.Base(name), "?"); !slices.Contains(loads, file) {
			t.Errorf("the page loads %s", name)
		}
	}
}

func (f *found) has(t *testing.T, texts ...string) {
	t.Helper()
	for _, text := range texts {
		if !strings.Contains(f.Text, text) {
			t.Errorf("the page lacks %q", text)
		}
	}
}

const drawn = `async (page, found) => { await until("it is drawn", () => page.querySelector("#timeline svg")); }`

func TestEverythingIsShown(t *testing.T) {
	r := sample(5, 240, 12)
	f := browse(t, saved(t, r), drawn)
	f.check(t)
	titles := strings.Join(f.Titles, "\n")
	for _, e := range r.Events {
		f.has(t, e.Text)
		if !strings.Contains(titles, e.Text) {
			t.Errorf("the timeline lacks %q", e.Text)
		}
		for _, recovery := range e.Recoveries {
			f.has(t, recovery.What)
		}
	}
	f.has(t, "n1", "n5", "0.35 s until requests are answered", "14 s until all pods run", "split into 2 sides", "side B")
	for _, want := range []string{"n1: off, 0:20 to 0:37", "n3: paused, 1:51 to 2:09", "n4: leads, side B, 0:56 to 1:33"} {
		if !strings.Contains(titles, want) {
			t.Errorf("the timeline lacks %q", want)
		}
	}
}

func TestStalledAndStoppingNodes(t *testing.T) {
	nodes := []Node{{Name: "n1", State: On, Leads: true}, {Name: "n2", State: Stalled, Pods: 4}, {Name: "n3", State: Stopping}}
	f := browse(t, saved(t, Record{Ended: true, Moments: []Moment{{At: 0, Nodes: nodes}, {At: 9, Nodes: nodes}}}), drawn)
	f.check(t)
	f.has(t, "1 stalled, 1 stopping", "4 pods")
	if want := "n2: stalled, 0:00 to 0:09"; !slices.Contains(f.Titles, want) {
		t.Errorf("the timeline lacks %q: %q", want, f.Titles)
	}
}

// The page displays any object name as plain text and never interprets it.
func TestHostileNames(t *testing.T) {
	names := []string{
		`<img src=x onerror="parent.injected=1">`, `</script><script>parent.injected=1</script>`, `<!--<script>`,
		`"><svg onload=parent.injected=1>`, `{{script}}`, `&lt;b&gt;`, `javascript:parent.injected=1`, `__proto__`, `constructor`,
		"a\u2028b\u202ec", strings.Repeat("long", 60),
	}
	r := Record{Title: names[0], Ended: true, Objects: &Objects{}}
	for _, name := range names {
		e := Event{At: 1, Kind: Kind(name), Text: name, Nodes: []string{name}, Recoveries: []Recovery{{What: name, Seconds: 1}}}
		r.Events = append(r.Events, e)
		r.Objects.Members = append(r.Objects.Members, Member{name, name, name, name, name, Usage{name, name, name}})
		r.Objects.Problems = append(r.Objects.Problems, Problem{name, name, name, name, name})
		r.Objects.Pods = append(r.Objects.Pods, Pod{name, name, name, name, false, name})
		r.Objects.Reactions = append(r.Objects.Reactions, Reaction{name, name, name, name})
		r.Objects.Services = append(r.Objects.Services, Service{name, name, name, name, name, 1})
		r.Objects.Conflicts = append(r.Objects.Conflicts, Conflict{name, name, name, name, name})
		r.Objects.Omitted = append(r.Objects.Omitted, name)
	}
	for at := range 5 {
		m := Moment{At: float64(at)}
		for i, name := range names {
			m.Nodes = append(m.Nodes, Node{Name: name, State: State(name), Leads: true, Side: i, Pods: i})
		}
		r.Moments = append(r.Moments, m)
	}
	f := browse(t, saved(t, r), drawn)
	f.check(t)
	for _, name := range names {
		if n := strings.Count(f.Text, name); n < 23 {
			t.Errorf("%q appears on the page %d times", name, n)
		}
	}
	if slices.Contains(f.Tags, "img") {
		t.Error("a name was parsed as an HTML element")
	}
}

func TestLargeRecord(t *testing.T) {
	r := sample(20, 3600, 60)
	r.Objects = &Objects{}
	for i := range 3000 {
		r.Objects.Pods = append(r.Objects.Pods, Pod{"default", fmt.Sprintf("web-%04d", i), "n1", "Running", true, ""})
	}
	f := browse(t, saved(t, r), `async (page, found) => {
		await until("it is drawn", () => page.querySelector("#objects table"));
		const filter = page.querySelector("#filter-Pods");
		filter.value = "WEB-2999";
		filter.dispatchEvent(new Event("input"));
		await until("the pod is found", () => page.querySelector("#objects").innerText.includes("web-2999"));
	}`)
	f.check(t)
	f.has(t, r.Events[59].Text, "web-2999")
	if strings.Contains(f.Text, "web-0001") {
		t.Error("the filter has no effect")
	}
}

// A live page shows updates, displays a notice when they stop, and then resumes.
func TestLivePage(t *testing.T) {
	whole := sample(5, 240, 12)
	p := New(Record{Title: "live", Began: whole.Began})
	add := func(from, to int) {
		p.Update(func(r *Record) { r.Moments = append(r.Moments, whole.Moments[from:to]...) })
	}
	add(0, 10)
	var down atomic.Bool
	f := browse(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.URL.Path == "/break":
			down.Store(true)
		case r.URL.Path == "/repair":
			add(10, 100)
			down.Store(false)
		case down.Load():
			panic(http.ErrAbortHandler) // the connection breaks
		default:
			p.ServeHTTP(framed{w}, r)
		}
	}), `async (page, found) => {
		const clock = (text) => page.querySelector("#clock").textContent.includes(text);
		await until("it is drawn", () => clock("for 0:09"));
		await fetch("/page/break");
		await until("it says that nothing comes", () => !page.querySelector("#notice").hidden);
		await fetch("/page/repair");
		await until("it goes on", () => clock("for 1:39") && page.querySelector("#notice").hidden);
	}`)
	f.check(t, "record")
	f.has(t, "all 5 nodes are on")
}

// framed removes the frame-ancestors restriction, so that the harness can embed the page.
type framed struct{ http.ResponseWriter }

func (f framed) WriteHeader(code int) {
	h := f.Header()
	h.Set("Content-Security-Policy", strings.Replace(h.Get("Content-Security-Policy"), "frame-ancestors 'none'; ", "", 1))
	f.ResponseWriter.WriteHeader(code)
}

func (f framed) Write(text []byte) (int, error) {
	f.WriteHeader(http.StatusOK)
	return f.ResponseWriter.Write(text)
}
