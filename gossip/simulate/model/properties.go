package model

// Property is something that must always hold. The package comment explains
// them.
type Property uint8

// The properties. NoProperty means that none is violated.
const (
	NoProperty Property = iota
	Durable
	OneWinner
	OneLeader
	FreshReads
	TailsLose
	PartitionsCompete
	Together
	Progress

	properties // their number
)

func (p Property) String() string {
	return [properties]string{
		NoProperty:        "none",
		Durable:           "no acknowledged write is lost",
		OneWinner:         "only one write that replaces a version is acknowledged",
		OneLeader:         "a node follows one leader that may answer",
		FreshReads:        "a leader that may answer has every acknowledged write of its members",
		TailsLose:         "an unacknowledged write undoes no later acknowledged one",
		PartitionsCompete: "writes acknowledged in a known partition compete",
		Together:          "connected nodes stay together",
		Progress:          "connected nodes find a leader",
	}[p]
}

// checkLeaders checks the leaders that may answer.
func (m *model) checkLeaders(s *state) {
	var led set // members of the leaders so far
	for l := range m.Nodes {
		if !m.mayAnswer(s, l) {
			continue
		}
		n := &s.nodes[l]
		if led&n.members != 0 {
			s.broken = OneLeader
		}
		led |= n.members
		for k := range m.Nodes {
			if n.members.has(k) && s.nodes[k].log.writes()&s.acked&^n.log.writes() != 0 {
				s.broken = FreshReads
			}
		}
	}
}

// checkKept checks Durable when a member replaces its log with its leader's.
func (m *model) checkKept(s *state, old, by *log) {
	if old.writes()&^by.writes()&s.acked != 0 {
		s.broken = Durable
	}
}

// checkWinner checks OneWinner when write w is acknowledged. Another acknowledged write may have
// replaced the same version only on the other side of a partition: no node that had one of the
// writes was a member of the other write's term.
func (m *model) checkWinner(s *state, w int) {
	for v := range m.Writes {
		if v != w && s.acked.has(v) && s.replaced[v] == s.replaced[w] &&
			s.holders[v]&s.members[w] != 0 && s.holders[w]&s.members[v] != 0 {
			s.broken = OneWinner
		}
	}
}

// checkTail checks PartitionsCompete when the change lost is treated as the unacknowledged tail of
// a term that won's term took over. lost must not have been acknowledged on a side that shared no
// member with won's term.
func (m *model) checkTail(s *state, lost, won entry) {
	if m.Writes > 1 && s.acked.has(lost.write()) && s.members[lost.write()]&s.members[won.write()] == 0 {
		s.broken = PartitionsCompete
	}
}

// checkUndone checks TailsLose for the log that candidate n has merged. The log must not end with
// an unacknowledged write if a member had an acknowledged write that was made without knowledge of
// it, in a later term with a common member.
func (m *model) checkUndone(s *state, n *node, merged *log) {
	last := merged.current()
	w := last.write()
	if last == 0 || s.acked.has(w) {
		return
	}
	for k := range m.Nodes {
		had := n.promises[k].current()
		v := had.write()
		if n.members.has(k) && had != 0 && v != w && s.acked.has(v) && had.term() > last.term() &&
			s.members[v]&s.members[w] != 0 && !m.anyOrdered(s, v, w) {
			s.broken = TailsLose
		}
	}
}

// anyOrdered reports whether any node has write a, and b after it.
func (m *model) anyOrdered(s *state, a, b int) bool {
	for k := range m.Nodes {
		if s.nodes[k].log.ordered(a, b) {
			return true
		}
	}
	return false
}

// checkTogether checks Together when n opens a term. If only redundant links have failed, all nodes
// must be members.
func (m *model) checkTogether(s *state, n *node) {
	if m.Faults == RedundantLinkFailure && n.members != m.all() {
		s.broken = Together
	}
}
