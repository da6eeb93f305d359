package main

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/mootkube/moot/node/dashboard"
)

// story is the timeline of a run. It is shown on the page and in the terminal.
type story struct {
	began time.Time
	page  *dashboard.Page

	mu     sync.Mutex
	teller teller
}

// teller prints the story in the terminal as it happens.
type teller interface {
	moment(m dashboard.Moment)
	event(e dashboard.Event)
	recovery(r dashboard.Recovery)
}

func newStory(title string, t teller) *story {
	now := time.Now()
	return &story{began: now, page: dashboard.New(dashboard.Record{Title: title, Began: now}), teller: t}
}

func (s *story) since(t time.Time) float64 { return t.Sub(s.began).Seconds() }

// see adds a moment.
func (s *story) see(m dashboard.Moment) {
	s.mu.Lock()
	defer s.mu.Unlock()
	m.At = s.since(time.Now())
	s.page.Update(func(r *dashboard.Record) { r.Moments = append(r.Moments, m) })
	s.teller.moment(m)
}

// event is an event from which the cluster has yet to recover.
type event struct {
	story *story
	index int // in the record
	began time.Time
}

// add records an event at the current time.
func (s *story) add(kind dashboard.Kind, nodes []string, format string, args ...any) *event {
	s.mu.Lock()
	defer s.mu.Unlock()
	added := &event{story: s, began: time.Now()}
	e := dashboard.Event{At: s.since(added.began), Kind: kind, Text: fmt.Sprintf(format, args...), Nodes: slices.Clone(nodes)}
	s.page.Update(func(r *dashboard.Record) {
		added.index = len(r.Events)
		r.Events = append(r.Events, e)
	})
	s.teller.event(e)
	return added
}

// recovered records a recovery at the current time.
func (e *event) recovered(format string, args ...any) { e.recoveredAt(time.Now(), format, args...) }

func (e *event) recoveredAt(at time.Time, format string, args ...any) {
	e.story.mu.Lock()
	defer e.story.mu.Unlock()
	r := dashboard.Recovery{What: fmt.Sprintf(format, args...), Seconds: max(0, at.Sub(e.began).Seconds())}
	e.story.page.Update(func(record *dashboard.Record) {
		to := &record.Events[e.index]
		to.Recoveries = append(to.Recoveries, r)
	})
	e.story.teller.recovery(r)
}

// end returns the whole story.
func (s *story) end() dashboard.Record {
	s.page.Update(func(r *dashboard.Record) { r.Ended = true })
	return s.page.Record()
}

// list formats node names for a sentence.
func list(nodes []string) string {
	if len(nodes) < 2 {
		return strings.Join(nodes, "")
	}
	return strings.Join(nodes[:len(nodes)-1], ", ") + " and " + nodes[len(nodes)-1]
}
