package model

// canonical normalizes a state, so that equivalent states are equal. It clears fields that no
// longer matter and renumbers the terms in use from 1. A check therefore needs no limit on terms or
// faults.
func (m *model) canonical(s *state) {
	var promised, written termSet
	for i := range m.Nodes {
		n := &s.nodes[i]
		if n.status == down {
			n.role, n.dead = follower, 0
		}
		if n.role == follower {
			n.members, n.left = 0, 0
		}
		if n.role != candidate {
			n.promises = [maxNodes]log{}
		}
		if m.FastDiscovery && n.dead != 0 {
			n.dead &^= m.detectable(s, i)
		}
		promised = promised.with(n.promised)
		written |= n.log.writtenIn()
		if n.role == candidate {
			for k := range m.Nodes {
				written |= n.promises[k].writtenIn()
			}
		}
	}
	if m.Writes < 2 { // nothing to compare
		s.members, s.holders = [maxWrites]set{}, [maxWrites]set{}
	}
	var number [maxTerms]uint8
	last := uint8(0)
	for t := uint8(1); t < maxTerms; t++ {
		if !promised.has(t) {
			s.leaders[t] = 0
		}
		if (promised | written).has(t) {
			last++
			number[t] = last
		}
	}
	m.renumberTerms(s, &number)
}

// renumberTerms maps each term t to number[t]. A term that maps to 0 is dropped.
func (m *model) renumberTerms(s *state, number *[maxTerms]uint8) {
	leaders, takeover, names := s.leaders, s.takeover, s.names
	s.leaders, s.takeover, s.names = [maxTerms]uint8{}, [maxTerms]termSet{}, [maxTerms]uint8{}
	for t, to := range number {
		if to != 0 {
			s.leaders[to], s.takeover[to], s.names[to] = leaders[t], takeover[t].renumber(number), names[t]
		}
	}
	for i := range m.Nodes {
		n := &s.nodes[i]
		n.promised = number[n.promised]
		n.log.renumberTerms(number)
		if n.role == candidate {
			for k := range m.Nodes {
				n.promises[k].renumberTerms(number)
			}
		}
	}
}

// makeYoungest renumbers the nodes so that node i is the last.
func (m *model) makeYoungest(s *state, i int) {
	number := func(k int) int {
		switch {
		case k == i:
			return m.Nodes - 1
		case k > i:
			return k - 1
		}
		return k
	}
	renumber := func(nodes set) set {
		var r set
		for k := range m.Nodes {
			if nodes.has(k) {
				r = r.with(number(k))
			}
		}
		return r
	}
	old := *s
	s.links = 0
	for k := range m.Nodes {
		n := old.nodes[k]
		n.dead, n.members, n.left = renumber(n.dead), renumber(n.members), renumber(n.left)
		for j := range m.Nodes {
			n.promises[number(j)] = old.nodes[k].promises[j]
		}
		s.nodes[number(k)] = n
		for j := range k {
			if old.connected(k, j) {
				s.links |= link(number(k), number(j))
			}
		}
	}
	for t := range s.leaders {
		s.leaders[t] = uint8(number(int(old.leaders[t])))
	}
	for w := range maxWrites {
		s.members[w], s.holders[w] = renumber(old.members[w]), renumber(old.holders[w])
		s.confirmed[w] = renumber(old.confirmed[w])
	}
}
