package model

import "hash/maphash"

// Result reports how much a check explored and what it found.
type Result struct {
	States int
	Steps  int // depth of the search
	// Complete is false if the check ended at Config.MaxStates.
	Complete bool
	// Broken is the first violated property. Trace is the shortest path to the violation.
	Broken Property
	Trace  []string
}

// search explores the states breadth first. For each state it stores a 64-bit fingerprint and the
// fingerprint of its predecessor. Among 100 million states, the probability of a collision, which
// leaves a state unexplored, is 1 in 4,000.
type search struct {
	*model

	seed    maphash.Seed
	before  map[uint64]uint64
	settles map[uint64]struct{} // states from which the nodes are known to settle
}

// violation is a step that breaks a property.
type violation struct {
	from *state
	by   step
	to   state
}

// Check explores every state that Config allows, and ends at the first violation.
func Check(c Config) Result { return newModel(c).check() }

func (m *model) check() Result {
	s := &search{model: m, seed: maphash.MakeSeed(), before: map[uint64]uint64{}, settles: map[uint64]struct{}{}}
	start := s.start()
	s.before[s.fingerprint(&start)] = 0
	r := Result{Complete: true}
	for level := (frontier{{start}}); len(level) > 0 && r.Complete; {
		level = s.explore(level, &r)
		if r.Broken != NoProperty {
			r.Steps = len(r.Trace) - 1
			break
		}
		if len(level) > 0 {
			r.Steps++
		}
		if m.Report != nil {
			m.Report(r)
		}
	}
	return r
}

// explore returns the new states that follow those of level. It ends early at a
// violation or at the limit.
func (s *search) explore(level frontier, r *Result) (next frontier) {
	for k, chunk := range level {
		for i := range chunk {
			bad := s.expand(&chunk[i], &next)
			r.States = len(s.before)
			if bad != nil {
				r.Broken, r.Trace = bad.to.broken, s.trace(bad)
				return nil
			}
			if s.MaxStates > 0 && r.States >= s.MaxStates {
				r.Complete = false
				return next
			}
		}
		level[k] = nil // frees its memory
	}
	return next
}

// frontier holds the states at one depth, in chunks.
type frontier [][]state

const chunkSize = 4096

func (f *frontier) add(s *state) {
	last := len(*f) - 1
	if last < 0 || len((*f)[last]) == chunkSize {
		*f = append(*f, make([]state, 0, chunkSize))
		last++
	}
	(*f)[last] = append((*f)[last], *s)
}

// start is the state in which all nodes follow the oldest.
func (m *model) start() state {
	s := state{links: m.allLinks(), faults: uint16(max(1, m.MaxFaults))}
	for i := range m.Nodes {
		s.nodes[i].promised = 1
		s.nodes[i].log.terms = termSet(0).with(1)
	}
	s.nodes[0].role, s.nodes[0].members = leader, m.all()
	s.began, s.names[1] = 1, 1
	return s
}

// expand adds the new states that follow from to next, and returns a violation if
// there is one.
func (s *search) expand(from *state, next *frontier) (bad *violation) {
	id := s.fingerprint(from)
	s.next(from, func(t *state, by step) {
		if bad != nil {
			return
		}
		if t.broken == NoProperty {
			to := s.fingerprint(t)
			if _, seen := s.before[to]; seen {
				return
			}
			s.before[to] = id
			next.add(t)
			s.checkState(t)
		}
		if t.broken != NoProperty {
			bad = &violation{from: from, by: by, to: *t}
		}
	})
	return bad
}

// checkState checks the invariants of a state.
func (s *search) checkState(t *state) {
	if !s.ConfirmAll {
		s.checkLeaders(t)
	}
	if s.Progress && t.broken == NoProperty {
		s.checkProgress(t)
	}
}

func (s *search) fingerprint(t *state) uint64 {
	unnamed := *t
	unnamed.began, unnamed.names = 0, [maxTerms]uint8{}
	return maphash.Comparable(s.seed, unnamed)
}
