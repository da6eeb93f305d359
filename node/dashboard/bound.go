package dashboard

import "slices"

const (
	maxStates = 100_000 // node states, summed over all moments
	maxEvents = 1000
)

// bound keeps the record within its limits, and reports whether moments were joined.
func (r *Record) bound() (joined bool) {
	if extra := len(r.Events) - maxEvents; extra > 0 {
		r.Events = slices.Delete(r.Events, 0, extra)
	}
	for countStates(r.Moments) > maxStates && len(r.Moments) > 2 {
		r.Moments, joined = joinOld(r.Moments), true
	}
	return joined
}

func countStates(moments []Moment) (count int) {
	for i := range moments {
		count += len(moments[i].Nodes)
	}
	return count
}

// joinOld halves the number of moments in the older half, so that old data gets coarser with each
// call.
func joinOld(moments []Moment) []Moment {
	old := max(2, len(moments)/2)
	old -= old % 2
	joined := make([]Moment, 0, len(moments)-old/2)
	for i := 0; i < old; i += 2 {
		joined = append(joined, join(moments[i], moments[i+1]))
	}
	return append(joined, moments[old:]...)
}

// join merges moment a into the following moment b. It adds up the requests, and keeps a node's
// state from a if the node was not on.
func join(a, b Moment) Moment {
	if a.Load != nil {
		sum := *a.Load
		if b.Load != nil {
			sum.Served, sum.Failed = sum.Served+b.Load.Served, sum.Failed+b.Load.Failed
		}
		b.Load = &sum
	}
	b.Nodes = slices.Clone(b.Nodes)
	for i := range b.Nodes {
		n := &b.Nodes[i]
		was := slices.IndexFunc(a.Nodes, func(o Node) bool { return o.Name == n.Name })
		if was >= 0 && n.State == On && a.Nodes[was].State != On {
			*n = a.Nodes[was]
		}
	}
	return b
}
