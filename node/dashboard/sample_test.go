package dashboard

import (
	"fmt"
	"math"
	"slices"
	"time"
)

// sample returns the record of a cluster with faults at regular intervals. Each event stops a node,
// partitions the cluster, or reverts such a fault.
func sample(nodes, seconds, events int) Record {
	r := Record{Title: fmt.Sprintf("Chaos on %d nodes", nodes), Began: time.Date(2026, 3, 1, 9, 30, 0, 0, time.UTC), Ended: true}
	steps := []struct {
		kind  Kind
		text  string
		state State
		split bool
	}{
		{Fault, "%s loses power", Off, false},
		{Repair, "%s is switched on again", On, false},
		{Fault, "the network splits: %s and its neighbours | all others", On, true},
		{Change, "a Deployment is scaled on both sides of the cut, by %s and another", On, true},
		{Repair, "the network heals around %s", On, false},
		{Fault, "%s is paused", Paused, false},
		{Repair, "%s wakes up", On, false},
		{Leader, "%s leads", On, false},
	}
	every := float64(seconds) / float64(events+1)
	for i := range events {
		step, name := steps[i%len(steps)], fmt.Sprintf("n%d", 1+i/2%nodes)
		e := Event{At: every * float64(i+1), Kind: step.kind, Text: fmt.Sprintf(step.text, name), Nodes: []string{name}}
		if step.kind == Fault {
			e.Recoveries = []Recovery{{"requests are answered", 0.35 + float64(i)/10}, {"all pods run", 4.25 + float64(i)}}
		}
		r.Events = append(r.Events, e)
	}
	for second := range seconds {
		at := float64(second) + 0.25
		m := Moment{At: at, Load: &Load{Served: 180 + int(25*math.Sin(at/9))}}
		last := int(at/every) - 1
		for i := range nodes {
			n := Node{Name: fmt.Sprintf("n%d", i+1), State: On, Side: 1, Pods: 3 + i%3}
			if last >= 0 && last < events {
				step := steps[last%len(steps)]
				since := at - r.Events[last].At
				if slices.Contains(r.Events[last].Nodes, n.Name) {
					n.State = step.state
					if n.State == Off {
						n.Pods = 0
						if since < 1.5 {
							n.State = Suspect
						}
					}
				}
				if step.split && i >= (nodes+1)/2 {
					n.Side = 2
				}
				if step.kind == Fault && since < 1.2 {
					m.Load.Failed = 7
				}
			}
			m.Nodes = append(m.Nodes, n)
		}
		led := map[int]bool{}
		for i := range m.Nodes {
			if n := &m.Nodes[i]; n.State == On && !led[n.Side] {
				n.Leads, led[n.Side] = true, true
			}
		}
		r.Moments = append(r.Moments, m)
	}
	return r
}
