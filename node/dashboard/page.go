package dashboard

import (
	"crypto/rand"
	"net/http"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
)

// Page serves a growing record to browsers. It is safe for concurrent use.
type Page struct {
	mux http.ServeMux

	mu      sync.Mutex
	record  Record
	history string // random ID; changes when moments that browsers already have are changed
	objects int    // counts the changes of Record.Objects
}

// New returns the page of a record. The record needs only a title and a start time.
func New(r Record) *Page {
	p := &Page{record: r.clone(), history: rand.Text()}
	p.record.bound()
	p.mux.HandleFunc("GET /{$}", p.servePage)
	p.mux.HandleFunc("GET /record", p.serveRecord)
	p.mux.HandleFunc("GET /file", p.serveFile)
	return p
}

// Update calls change on the record and shows the result. change must not retain the record. It may
// append moments but not modify existing ones. It may modify events. It must replace Objects
// instead of modifying them.
//
// A record holds 100,000 node states and 1,000 events. Beyond that, old moments are merged in pairs
// and the oldest events are dropped. So find an event by its text and time, not by an earlier
// index.
func (p *Page) Update(change func(*Record)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	before := p.record
	change(&p.record)
	joined := p.record.bound()
	if joined || !continues(before.Moments, p.record.Moments) {
		p.history = rand.Text()
	}
	if p.record.Objects != before.Objects {
		p.objects++
	}
}

// continues reports whether after is before with moments appended.
func continues(before, after []Moment) bool {
	last := len(before) - 1
	return last < 0 || len(after) > last && after[last].At == before[last].At
}

// Record returns a copy of what is shown.
func (p *Page) Record() Record {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.record.clone()
}

// clone copies what [Page.Update] may change.
func (r *Record) clone() Record {
	c := *r
	c.Moments = slices.Clone(r.Moments)
	c.Events = slices.Clone(r.Events)
	for i := range c.Events {
		c.Events[i].Recoveries = slices.Clone(c.Events[i].Recoveries)
	}
	return c
}

// ServeHTTP answers only requests for a loopback host name. This stops DNS rebinding, where a
// foreign page sends its own name as the host.
func (p *Page) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	h := w.Header()
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Referrer-Policy", "no-referrer")
	h.Set("Cross-Origin-Resource-Policy", "same-origin")
	h.Set("Cache-Control", "no-store")
	if !isLocal(r.Host) {
		http.Error(w, "this page is for browsers on this machine: open it as http://127.0.0.1, with its port", http.StatusForbidden)
		return
	}
	p.mux.ServeHTTP(w, r)
}

// isLocal reports whether a Host header is localhost or a loopback address.
func isLocal(host string) bool {
	if i := strings.LastIndexByte(host, ':'); i > strings.LastIndexByte(host, ']') {
		host = host[:i]
	}
	if strings.EqualFold(host, "localhost") {
		return true
	}
	ip, err := netip.ParseAddr(strings.Trim(host, "[]"))
	return err == nil && ip.IsLoopback()
}

func (p *Page) servePage(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Security-Policy", policy("connect-src 'self'; frame-ancestors 'none'; "))
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	_, _ = w.Write(document("", []byte("null"))) // fails only if the browser has disconnected
}

// serveRecord sends the data that a browser lacks. The query says what it already has.
func (p *Page) serveRecord(w http.ResponseWriter, r *http.Request) {
	query := r.URL.Query()
	from, _ := strconv.Atoi(query.Get("from")) // without a number it gets everything
	objects, _ := strconv.Atoi(query.Get("objects"))
	p.mu.Lock()
	record, known := p.record.clone(), p.objects
	history := p.history
	p.mu.Unlock()
	if query.Get("history") != history || from < 0 || from > len(record.Moments) {
		from, objects = 0, -1
	}
	if objects == known {
		record.Objects = nil
	}
	text, err := encode(&record, from, history, known)
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	_, _ = w.Write(text)
}

// serveFile sends the page as [WriteFile] writes it.
func (p *Page) serveFile(w http.ResponseWriter, _ *http.Request) {
	text, err := file(p.Record())
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	w.Header().Set("Content-Disposition", `attachment; filename="moot.html"`)
	_, _ = w.Write(text)
}
