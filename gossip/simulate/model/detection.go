package model

// canDetect reports whether i has received nothing from j for the failure-detection time.
func (m *model) canDetect(s *state, i, j int) bool {
	n := &s.nodes[i]
	return i != j && n.status == running && !n.dead.has(j) && !m.detectable(s, i).has(j)
}

// detect makes i consider j dead. A candidate then gives up its term.
func (m *model) detect(s *state, i, j int) {
	s.nodes[j].left = s.nodes[j].left.without(i) // such a long silence ends every lease
	n := &s.nodes[i]
	n.dead = n.dead.with(j)
	switch {
	case n.role == leader && m.Without == FixedMembers, n.role == candidate && m.Without == AbandonedTerms:
		n.members = n.members.without(j)
	case n.role == candidate:
		n.role = follower // without a leader, so it may begin another term
	}
}

// canHear reports whether i receives a message from j, which it considers dead.
func (m *model) canHear(s *state, i, j int) bool {
	n := &s.nodes[i]
	return n.status == running && n.dead.has(j) && m.detectable(s, i).has(j)
}

func (m *model) hear(s *state, i, j int) { s.nodes[i].dead = s.nodes[i].dead.without(j) }
