package model

// mayAnswer reports whether node l may answer reads and acknowledge writes.
func (m *model) mayAnswer(s *state, l int) bool {
	n := &s.nodes[l]
	return n.status == running && n.role == leader && m.holdsLease(s, l)
}

// holdsLease reports whether leader l has heard from every member of its term within the
// failure-detection time. A member waits that long before it follows another term, so the lease has
// expired as soon as one does.
func (m *model) holdsLease(s *state, l int) bool {
	if m.Without == Lease {
		return true
	}
	n := &s.nodes[l]
	for k := range m.Nodes {
		if k == l || !n.members.has(k) || n.left.has(k) {
			continue
		}
		if s.nodes[k].promised != n.promised || s.nodes[k].dead.has(l) {
			return false
		}
	}
	return true
}

// leaveEarly notes that k no longer follows leader l, though l's lease may still
// run. Only a missing rule allows that.
func (m *model) leaveEarly(s *state, k, l int) {
	n := &s.nodes[l]
	if l != k && n.role == leader && n.members.has(k) && n.promised == s.nodes[k].promised && !s.nodes[k].dead.has(l) {
		n.left = n.left.with(k)
	}
}

// canReplicate reports whether leader l's log can reach member k, directly or through others.
func (m *model) canReplicate(s *state, l, k int) bool {
	from, to := &s.nodes[l], &s.nodes[k]
	if k == l || from.role != leader || !from.members.has(k) || from.log == to.log || !m.reachable(s, l).has(k) {
		return false
	}
	switch {
	case to.promised < from.promised:
		return m.Without == Promises
	case to.promised > from.promised:
		return m.Without == RejectOldTerms && to.role == follower && from.log.beginsWith(&to.log)
	}
	return true
}

func (m *model) replicate(s *state, l, k int) {
	from, to := &s.nodes[l], &s.nodes[k]
	m.checkKept(s, &to.log, &from.log)
	to.log = from.log
	for w := range m.Writes {
		if m.ConfirmAll && from.log.has(newEntry(from.promised, w, 0)) {
			s.confirmed[w] = s.confirmed[w].with(k)
		}
	}
	if to.promised < from.promised {
		to.promised, to.role = from.promised, follower
	}
}

// canWrite reports whether leader l may execute the next write.
func (m *model) canWrite(s *state, l, w int) bool {
	n := &s.nodes[l]
	return w == int(s.started) && n.status == running && n.role == leader &&
		(m.Without != LeaseAfterConfirm || m.holdsLease(s, l))
}

func (m *model) write(s *state, l, w int) {
	n := &s.nodes[l]
	if e := n.log.current(); e != 0 {
		s.replaced[w] = uint8(e.write()) + 1
	}
	s.members[w] = n.members
	n.log.add(newEntry(n.promised, w, 0))
	s.started++
}

// canAcknowledge reports whether leader l may acknowledge write w, which it executed in its term.
// Another member must have confirmed it while l holds its lease. With ConfirmAll, all members must
// have confirmed it instead.
func (m *model) canAcknowledge(s *state, l, w int) bool {
	n := &s.nodes[l]
	if n.status != running || n.role != leader || s.acked.has(w) || !n.log.has(newEntry(n.promised, w, 0)) {
		return false
	}
	if m.ConfirmAll {
		return n.members == s.confirmed[w].with(l)
	}
	if m.Without != LeaseAfterConfirm && !m.holdsLease(s, l) {
		return false
	}
	alone := set(0).with(l)
	return n.members == alone || m.holders(s, w)&n.members != alone
}

// holders returns the nodes that have write w on disk.
func (m *model) holders(s *state, w int) set {
	var have set
	for k := range m.Nodes {
		if s.nodes[k].log.writes().has(w) {
			have = have.with(k)
		}
	}
	return have
}

func (m *model) acknowledge(s *state, _, w int) {
	s.acked = s.acked.with(w)
	s.holders[w] = m.holders(s, w)
	m.checkWinner(s, w)
}
