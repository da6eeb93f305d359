package model

// decisions are the election rules. Each uses only the knowledge of one node.
type decisions interface {
	// begins reports whether the running node i should begin a term.
	begins(s *state, i int) bool
	// promises reports whether member k may promise to follow candidate c.
	promises(s *state, c, k int) bool
	// opens reports whether candidate c may open its term.
	opens(s *state, c int) bool
}

// ended reports whether the leader of a term would say that it no longer leads it.
func (s *state) ended(term uint8) bool {
	l := &s.nodes[s.leaders[term]]
	return l.promised != term || l.role == follower
}

// canBegin reports whether i may begin a term right after term last. It might not know of any term
// after the one that it has promised.
func (m *model) canBegin(s *state, i, last int) bool {
	n := &s.nodes[i]
	return n.status == running && last >= int(n.promised) && last <= int(s.newest()) && m.decide.begins(s, i)
}

// newest is the newest term that anybody has promised.
func (s *state) newest() uint8 {
	newest := uint8(0)
	for i := range s.nodes {
		newest = max(newest, s.nodes[i].promised)
	}
	return newest
}

// begins reports whether i should begin a term. A leader does if the live nodes differ from its
// members. A leader or candidate does if someone has promised a later term. A follower does if it
// has no leader and is the oldest live node.
func (m *model) begins(s *state, i int) bool {
	n := &s.nodes[i]
	alive, reachable := m.alive(s, i), m.reachable(s, i)
	if n.role != follower {
		for j := range m.Nodes {
			if (alive & reachable).has(j) && s.nodes[j].promised > n.promised {
				return true
			}
		}
		return n.role == leader && alive != n.members
	}
	if alive&(1<<i-1) != 0 { // an older node is alive
		return false
	}
	l := int(s.leaders[n.promised])
	return n.promised == 0 || l == i || n.dead.has(l) || reachable.has(l) && s.ended(n.promised)
}

// begin makes i the candidate of a new term right after term last.
func (m *model) begin(s *state, i, last int) {
	var number [maxTerms]uint8
	for t := range number {
		number[t] = uint8(t)
		if t > last {
			number[t]++
		}
	}
	number[maxTerms-1] = 0 // never in use: a state has fewer terms
	m.renumberTerms(s, &number)
	n := &s.nodes[i]
	n.promised, n.role, n.members, n.left = uint8(last)+1, candidate, set(0).with(i), 0
	n.promises = [maxNodes]log{}
	n.promises[i] = n.log
	s.leaders[n.promised] = uint8(i)
	s.began++
	s.names[n.promised] = uint8(s.began)
}

// canPromise reports whether candidate c can ask node k and get its promise. A repeated request
// gets the same answer.
func (m *model) canPromise(s *state, c, k int) bool {
	n := &s.nodes[c]
	return n.role == candidate && !n.members.has(k) && !n.dead.has(k) && m.reachable(s, c).has(k) && m.decide.promises(s, c, k)
}

// promises reports whether member k follows no later term and its leader is gone.
func (m *model) promises(s *state, c, k int) bool {
	n := &s.nodes[k]
	if n.promised > s.nodes[c].promised {
		return false
	}
	if m.Without == LoyalMembers || n.promised == 0 {
		return true
	}
	switch l := int(s.leaders[n.promised]); {
	case l == c || n.dead.has(l):
		return true
	case l == k: // of two leaders, the younger yields
		return n.role == follower || c < k
	default:
		return m.reachable(s, k).has(l) && s.ended(n.promised)
	}
}

func (m *model) promise(s *state, c, k int) {
	m.promiseUnheard(s, c, k)
	n := &s.nodes[c]
	n.members = n.members.with(k)
	n.promises[k] = s.nodes[k].log
}

// promiseUnheard makes k promise to follow c, without c receiving the answer.
func (m *model) promiseUnheard(s *state, c, k int) {
	n := &s.nodes[k]
	if l := int(s.leaders[n.promised]); n.promised != 0 && l != c {
		m.leaveEarly(s, k, l)
	}
	n.promised, n.role, n.members, n.left = s.nodes[c].promised, follower, 0, 0
	if m.Without != ListPromised {
		n.log.terms = n.log.terms.with(n.promised)
	}
	n.dead = n.dead.without(c)
}

// canOpen reports whether candidate c may open its term. winners is the set of members whose
// changes win where timestamps decide. Only members with changes that c lacks matter.
func (m *model) canOpen(s *state, c, winners int) bool {
	n := &s.nodes[c]
	if n.status != running || n.role != candidate {
		return false
	}
	for k := range m.Nodes {
		if set(winners).has(k) && n.promises[k].writes()&^n.log.writes() == 0 {
			return false
		}
	}
	return m.decide.opens(s, c)
}

// opens reports whether all nodes that candidate c considers alive have promised.
func (m *model) opens(s *state, c int) bool {
	return m.Without == Promises || s.nodes[c].members == m.alive(s, c)
}

// open merges the members' logs and opens the term with the result.
func (m *model) open(s *state, c, winners int) {
	n := &s.nodes[c]
	if m.Without == Promises {
		n.members = m.alive(s, c)
		for k := range m.Nodes {
			n.promises[k] = s.nodes[k].log
		}
	}
	merged := n.log
	if m.Without != LongestLog {
		merged = m.mergeLogs(s, n, set(winners))
	}
	for k := range m.Nodes {
		terms := n.promises[k].terms
		if n.members.has(k) && (m.Without != ListMerged || n.log.terms&^terms == 0) {
			merged.terms |= terms
		}
	}
	s.takeover[n.promised] = merged.terms.without(n.promised)
	merged.terms = merged.terms.with(n.promised)
	n.log, n.role = merged, leader
	m.checkTogether(s, n)
}
