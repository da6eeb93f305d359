package model

func (m *model) canPause(s *state, i, _ int) bool { return s.nodes[i].status == running }
func (m *model) pause(s *state, i, _ int)         { s.nodes[i].status = paused }

func (m *model) canResume(s *state, i, _ int) bool { return s.nodes[i].status == paused }
func (m *model) resume(s *state, i, _ int)         { s.nodes[i].status = running }

func (m *model) canCrash(s *state, i, _ int) bool { return s.nodes[i].status != down }
func (m *model) crash(s *state, i, _ int)         { s.nodes[i].status = down }

func (m *model) canRestart(s *state, i, _ int) bool { return s.nodes[i].status == down }

// restart starts node i from the state on its disk.
func (m *model) restart(s *state, i, _ int) {
	n := &s.nodes[i]
	n.status = running
	if m.Without == StartTrusting || m.Without == StoredPromises {
		for l := range m.Nodes {
			m.leaveEarly(s, i, l)
		}
	}
	if m.Without == StartTrusting {
		n.dead = m.all().without(i)
	}
	if m.Without == StoredPromises {
		n.promised = 0
	}
	m.makeYoungest(s, i)
}

// Links are named by their nodes in descending order.

func (m *model) canFailLink(s *state, i, j int) bool { return j < i && s.connected(i, j) }
func (m *model) failLink(s *state, i, j int)         { s.links &^= link(i, j) }
func (m *model) canHeal(s *state, i, j int) bool     { return j < i && !s.connected(i, j) }
func (m *model) heal(s *state, i, j int)             { s.links |= link(i, j) }

func (m *model) canFailRedundantLink(s *state, i, j int) bool {
	if !m.canFailLink(s, i, j) {
		return false
	}
	t := *s
	m.failLink(&t, i, j)
	return m.reachable(&t, i) == m.all()
}

func (m *model) canIsolate(s *state, i, _ int) bool {
	return m.Nodes > 2 && m.neighbours(s, i) != set(0).with(i)
}

func (m *model) isolate(s *state, i, _ int) {
	for j := range m.Nodes {
		if j != i {
			s.links &^= link(i, j)
		}
	}
}

// canStepDown reports whether i is a running leader. A leader may step down at any time.
func (m *model) canStepDown(s *state, i, _ int) bool {
	return s.nodes[i].status == running && s.nodes[i].role == leader
}
func (m *model) stepDown(s *state, i, _ int) { s.nodes[i].role = follower }
