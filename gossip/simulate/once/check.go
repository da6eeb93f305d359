package once

import (
	"fmt"
	"math/bits"
	"slices"
)

// Result is the outcome of a check.
type Result struct {
	States   int
	Violated Property // empty: none
	Trace    []string // the steps to the violation
}

// visit is a state and its predecessors.
type visit struct {
	state   state
	parent  int32   // -1 for an initial state
	sources []int32 // the states that lead here without a fault
}

// Check explores all states, or stops at the first violation.
func Check(cfg Config) Result {
	m := newModel(cfg)
	var visits []*visit
	seen := map[state]*visit{}
	add := func(s *state, parent int32) *visit {
		v := seen[*s]
		if v == nil {
			v = &visit{state: *s, parent: parent}
			seen[*s], visits = v, append(visits, v)
		}
		return v
	}
	add(m.initial(), -1)
	for at := int32(0); int(at) < len(visits); at++ {
		s := &visits[at].state
		if property := s.violated(); property != "" {
			return Result{len(visits), property, m.trace(visits, int(at))}
		}
		m.successors(s, func(_ string, _ set, next *state) {
			if v := add(next, at); next.faults == s.faults {
				v.sources = append(v.sources, at)
			}
		})
	}
	if at := m.firstStuck(visits); at >= 0 {
		return Result{len(visits), Progress, m.trace(visits, at)}
	}
	return Result{States: len(visits)}
}

func (m *model) initial() *state {
	s, all := &state{}, only(m.Nodes)-1
	r := record{content: m.attempt(proposal{answers: answers{present: all}, registered: all}), ballot: 2}
	for i := range s.nodes {
		if s.nodes[i].status = removed; all.has(i) {
			s.nodes[i] = node{record: record{r.content, r.ballot, true}, promised: r.ballot, stream: stream{attempt: r, members: all}}
		}
	}
	s.nodes[0].lead.phase, s.nodes[0].disarmed = renewing, m.needsNoLease(s, 0)
	return s
}

// successors calls found with each state that may follow. The state is valid during the call.
func (m *model) successors(s *state, found func(name string, nodes set, next *state)) {
	var next state
	step := func(name string, nodes set, change func(*state)) {
		next = *s
		change(&next)
		next.forget()
		if next.renumber(); next != *s {
			found(name, nodes, &next)
		}
	}
	m.protocol(s, step)
	m.repairs(s, step)
	m.faults(s, step)
}

// forget clears fields that can no longer have an effect, so that equivalent states are equal.
func (s *state) forget() {
	for i := range s.nodes {
		n := &s.nodes[i]
		if n.stream.request != accepting && n.lead.phase != askingWitness && n.record.ballot == n.promised {
			n.stream.attempt = record{}
		}
		connected := s.connected(i)
		leader := connected & s.leaders()
		if leader != 0 {
			lead := &s.nodes[leader.first()].lead
			if lead.waiting&^connected == 0 {
				continue
			}
			*lead = leadership{phase: accepting, waiting: ^set(0)} // its round can never end
		}
		if n.stream.request == idle {
			n.stream = stream{}
		}
	}
}

// primaries returns the leaders of formed components whose members all still follow them.
func (s *state) primaries() (leaders set) {
	for i := range s.nodes {
		if n := &s.nodes[i]; n.lead.phase == renewing && s.connected(i) == n.stream.members {
			leaders |= only(i)
		}
	}
	return leaders
}

func (s *state) violated() Property {
	switch {
	case bits.OnesCount8(uint8(s.where(func(n *node) bool { return n.runs && !n.overdue }))) > 1:
		return RunsOnce
	case bits.OnesCount8(uint8(s.primaries())) > 1:
		return OnePrimary
	case s.disturbed:
		return Undisturbed
	case s.needless:
		return Spared
	case s.hasty:
		return Resumes
	}
	return ""
}

func (m *model) healthy(s *state) bool {
	i := s.registered().first()
	together := s.primaries() != 0 && s.served(i) && s.nodes[i].stream.members == s.registered()
	return together && (m.Detail == VotesOnly || bits.OnesCount8(uint8(s.running())) == 1)
}

// firstStuck returns the first state from which no healthy one can be reached, or -1.
func (m *model) firstStuck(visits []*visit) int {
	recovers := make([]bool, len(visits))
	var queue []*visit
	for at, v := range visits {
		if m.healthy(&v.state) {
			recovers[at], queue = true, append(queue, v)
		}
	}
	for ; len(queue) > 0; queue = queue[1:] {
		for _, at := range queue[0].sources {
			if !recovers[at] {
				recovers[at], queue = true, append(queue, visits[at])
			}
		}
	}
	return slices.Index(recovers, false)
}

func (m *model) trace(visits []*visit, at int) (steps []string) {
	for v := visits[at]; v.parent >= 0; v = visits[v.parent] {
		var line string
		m.successors(&visits[v.parent].state, func(name string, nodes set, next *state) {
			if *next == v.state {
				line = fmt.Sprintf("%s %v, runs on %v", name, slices.Collect(nodes.all()), slices.Collect(next.running().all()))
			}
		})
		steps = append(steps, line)
	}
	slices.Reverse(steps)
	return steps
}
