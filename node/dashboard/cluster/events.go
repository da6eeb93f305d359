package cluster

import (
	"fmt"
	"math"

	"github.com/mootkube/moot/node/dashboard"
)

// Texts of recoveries.
const (
	podsReplaced = "as many pods are ready as before"
	apiAnswers   = "the API answers"
)

// longestRecovery limits how long the history waits for the pods after a fault. They may have been
// deleted meanwhile.
const longestRecovery = 15 * 60.0 // seconds

// history compares each moment with the previous one, and records events.
type history struct {
	before  []dashboard.Node // of the last moment in which the API answered
	leader  string           // the last known leader
	movable int              // ready, movable pods before the open fault
	open    float64          // start of the fault from which pods have not recovered, or 0
	silent  float64          // when the API stopped answering, or 0
}

// note adds to r what has happened between the last moment and this one.
func (h *history) note(r *dashboard.Record, at float64, nodes []dashboard.Node, movable int) {
	if h.silent > 0 {
		addRecovery(r, h.silent, apiAnswers, at-h.silent)
		h.silent = 0
	}
	event := func(kind dashboard.Kind, node, format string) {
		r.Events = append(r.Events, dashboard.Event{At: at, Kind: kind, Text: fmt.Sprintf(format, node), Nodes: []string{node}})
	}
	was := make(map[string]dashboard.Node, len(h.before))
	for _, n := range h.before {
		was[n.Name] = n
	}
	fault := false
	for _, n := range nodes {
		old, known := was[n.Name]
		delete(was, n.Name)
		switch {
		case !known && h.before != nil:
			event(dashboard.Change, n.Name, "%s is a new member")
		case known && old.State != dashboard.Off && n.State == dashboard.Off:
			event(dashboard.Fault, n.Name, "%s is dead")
			fault = true
		case known && old.State != n.State && n.State == dashboard.Stalled:
			event(dashboard.Fault, n.Name, "%s is stalled")
		case known && old.State == dashboard.On && n.State == dashboard.Stopping:
			event(dashboard.Change, n.Name, "%s shuts down")
		case known && old.State == dashboard.Stalled && n.State == dashboard.On:
			event(dashboard.Repair, n.Name, "%s answers again")
		case known && old.State == dashboard.Off && n.State != dashboard.Off:
			event(dashboard.Repair, n.Name, "%s is back")
		}
		if n.Leads && n.Name != h.leader {
			if h.leader != "" {
				event(dashboard.Leader, n.Name, "%s leads")
			}
			h.leader = n.Name
		}
	}
	for _, n := range h.before {
		if _, gone := was[n.Name]; gone {
			event(dashboard.Change, n.Name, "%s is no longer a member")
		}
	}
	h.notePods(r, at, movable, fault)
	h.before = nodes
}

// notePods measures the time until as many pods are ready as before the first open fault.
func (h *history) notePods(r *dashboard.Record, at float64, movable int, fault bool) {
	if fault && h.open == 0 && movable < h.movable {
		h.open = at
	}
	if h.open > 0 && movable >= h.movable {
		addRecovery(r, h.open, podsReplaced, at-h.open)
		h.open = 0
	}
	if h.open == 0 || at-h.open > longestRecovery {
		h.open, h.movable = 0, movable
	}
}

// noteOutage records that the API has stopped answering.
func (h *history) noteOutage(r *dashboard.Record, at float64) {
	if h.silent == 0 {
		h.silent = at
		r.Events = append(r.Events, dashboard.Event{At: at, Kind: dashboard.Fault, Text: "no API server answers this page"})
	}
}

// addRecovery adds a recovery to the fault at the given time. Polls are a second apart, so it
// rounds to whole seconds.
func addRecovery(r *dashboard.Record, fault float64, what string, seconds float64) {
	for i := range r.Events {
		if e := &r.Events[i]; e.At == fault && e.Kind == dashboard.Fault {
			e.Recoveries = append(e.Recoveries, dashboard.Recovery{What: what, Seconds: math.Max(1, math.Round(seconds))})
			return
		}
	}
}
