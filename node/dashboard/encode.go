package dashboard

import (
	"encoding/json"
	"fmt"
	"math"
	"slices"
)

// sent is the form in which the page's script receives a record.
type sent struct {
	Record
	History      string       `json:"history"` // to be sent back, with the number of moments
	From         int          `json:"from"`    // how many moments the page has already
	ObjectsCount int          `json:"objectsCount"`
	Moments      []sentMoment `json:"moments"`
}

// sentMoment omits the nodes that are unchanged since the previous moment.
type sentMoment struct {
	At    float64  `json:"at"`
	Nodes []Node   `json:"nodes,omitempty"`
	Gone  []string `json:"gone,omitempty"`
	Load  *Load    `json:"load,omitempty"`
}

// encode returns JSON that is safe within HTML, too.
func encode(r *Record, from int, history string, objects int) ([]byte, error) {
	s := sent{Record: *r, History: history, From: from, ObjectsCount: objects, Moments: make([]sentMoment, 0, len(r.Moments)-from)}
	var before []Node
	if from > 0 {
		before = r.Moments[from-1].Nodes
	}
	for _, m := range r.Moments[from:] {
		changed, gone := difference(before, m.Nodes)
		s.Moments = append(s.Moments, sentMoment{At: math.Round(m.At*1000) / 1000, Nodes: changed, Gone: gone, Load: m.Load})
		before = m.Nodes
	}
	text, err := json.Marshal(s)
	if err != nil {
		return nil, fmt.Errorf("encode record: %w", err)
	}
	return text, nil
}

// difference returns the nodes that are new or changed, and the names of those that are gone.
func difference(before, after []Node) (changed []Node, gone []string) {
	if slices.Equal(before, after) {
		return nil, nil
	}
	was := make(map[string]Node, len(before))
	for _, n := range before {
		was[n.Name] = n
	}
	for _, n := range after {
		if old, ok := was[n.Name]; !ok || old != n {
			changed = append(changed, n)
		}
		delete(was, n.Name)
	}
	for _, n := range before {
		if _, ok := was[n.Name]; ok {
			gone = append(gone, n.Name)
		}
	}
	return changed, gone
}
