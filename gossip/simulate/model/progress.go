package model

// maxSettleSteps is more than the nodes need to settle.
const maxSettleSteps = 300

// checkProgress checks that the nodes settle if no more faults happen: with links
// and nodes as they are, and after everything has been repaired.
func (s *search) checkProgress(t *state) {
	t.broken = s.settle(*t)
	if t.broken != NoProperty {
		return
	}
	repaired := *t
	repaired.links = s.allLinks()
	for i := range s.Nodes {
		for repaired.nodes[i].status == down { // a restart renumbers the nodes
			s.restart(&repaired, i, i)
		}
	}
	for i := range s.Nodes {
		repaired.nodes[i].status = running
	}
	s.canonical(&repaired)
	t.broken = s.settle(repaired)
}

// settle lets the nodes act until none has anything to do, and returns the property that is
// violated then. It ends early at a state from which the nodes are known to settle.
func (s *search) settle(t state) Property {
	var path []uint64
	for {
		id := s.fingerprint(&t)
		if _, known := s.settles[id]; known {
			break
		}
		if path = append(path, id); len(path) > maxSettleSteps {
			return Progress
		}
		if !s.act(&t) {
			if broken := s.settled(&t); broken != NoProperty {
				return broken
			}
			break
		}
	}
	for _, id := range path {
		s.settles[id] = struct{}{}
	}
	return NoProperty
}

// act performs the most urgent possible protocol step. A candidate chooses the latest possible
// term, so that it is not refused forever.
func (m *model) act(s *state) bool {
	for k := range m.protocol {
		a := &m.protocol[k]
		for i := range m.Nodes {
			for j := m.targets(a) - 1; j >= 0; j-- {
				if a.can(s, i, j) {
					a.do(s, i, j)
					m.canonical(s)
					return true
				}
			}
		}
	}
	return false
}

// settled checks that all running nodes follow a leader of exactly the nodes that
// they reach, and that nothing is lost once all reach each other.
func (m *model) settled(s *state) Property {
	for i := range m.Nodes {
		n := &s.nodes[i]
		if n.status != running {
			continue
		}
		l := int(s.leaders[n.promised])
		if !m.mayAnswer(s, l) || s.nodes[l].members != m.reachable(s, i) || s.nodes[l].log != n.log {
			return Progress
		}
		if s.nodes[l].members == m.all() && s.acked&^n.log.writes() != 0 {
			return Durable
		}
	}
	return NoProperty
}
