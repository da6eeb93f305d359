package once

import "github.com/mootkube/moot/gossip/primary"

// emit reports a possible step: its name, the nodes involved and its effect on the state.
type emit func(name string, nodes set, change func(*state))

// protocol emits the possible next steps of daemons, fences and timeouts.
func (m *model) protocol(s *state, step emit) {
	for i := range s.registered().all() {
		n := &s.nodes[i]
		if m.mayTimeOut(s, i) {
			step("timeout", only(i), func(s *state) { m.timeOut(s, i) })
		}
		if n.direct {
			step("the direct lease ends", only(i), func(s *state) {
				s.nodes[i].direct = false
				m.fence(s, i)
			})
		}
		if n.status != up {
			continue
		}
		m.renewFences(s, i, step)
		if m.ballotIsDue(s, i) {
			m.startTerm(s, i, step)
		}
		switch {
		case n.lead.phase == askingWitness:
			step("ask the witness", only(i), func(s *state) { m.askWitness(s, i) })
		case n.lead.phase != idle && n.lead.waiting == 0:
			m.startRound(s, i, step)
		}
		if n.stream.request == accepting {
			step("accept", only(i), func(s *state) { m.accept(s, i) })
		}
		if n.stream.request == renewing {
			step("renew", only(i), func(s *state) { m.renew(s, i) })
		}
		if n.pinned && !n.runs {
			step("start in place", only(i), func(s *state) { s.nodes[i].runs = true })
		}
		if n.left {
			step("stop as planned", only(i), func(s *state) { s.nodes[i].stopDaemon() })
		}
	}
}

// ballotIsDue reports whether a node starts a ballot. Any node may on a side without a leader.
func (m *model) ballotIsDue(s *state, i int) bool {
	n, present := &s.nodes[i], s.reachable(i)
	switch {
	case n.lead.phase == idle:
		return present&s.leaders() == 0
	case !s.served(i):
		return true
	case n.lead.phase != renewing || n.lead.waiting != 0:
		return false
	}
	return present != n.stream.members ||
		(m.absent(n.record)|m.stalled(n.record))&(m.expired(s, present)|present) != 0 ||
		m.absent(n.record)&m.listed(s, present) != 0 ||
		n.lead.parked&^s.where((*node).parks) != 0 ||
		present&s.where(func(n *node) bool { return n.leaving != n.stream.leaving || m.reportsPin(n) != n.stream.pins }) != 0
}

func (m *model) reportsPin(n *node) bool {
	return n.pinned && m.follows(ReportPins) || n.wantsPin && (n.runs || n.pinned || !m.follows(PinHeld))
}

// timedOut returns the nodes whose daemons' leases have ended.
func (s *state) timedOut(present set) set {
	return s.where(func(n *node) bool { return n.status == removed || present&^n.expiredFor == 0 })
}

// holdVote returns the newest record that the present members can find, and the result of their
// vote.
func (m *model) holdVote(s *state, present set) (base record, v verdict) {
	for i := range present.all() {
		base = newest(base, s.nodes[i].record)
	}
	if v = m.vote(election{base.content, s.disks, present, s.registered()}); !v.won || !v.tie {
		return base, v
	}
	if m.follows(ReadWitness) {
		base = newest(base, s.witness)
	}
	v = m.vote(election{base.content, s.disks, present, s.registered()})
	v.won, v.tie = v.won && !s.witnessDown, true
	return base, v
}

func (m *model) startTerm(s *state, leader int, step emit) {
	present := s.reachable(leader)
	base, v := m.holdVote(s, present)
	if !v.won {
		return
	}
	a := answers{
		present:  present,
		holding:  present & s.where((*node).holds),
		pinning:  present & s.where(m.reportsPin),
		disarmed: present & s.where(func(n *node) bool { return n.disarmed }),
		leaving:  present & s.where(func(n *node) bool { return n.leaving }),
	}
	listed := m.listed(s, present) &^ present
	content := m.attempt(proposal{a, base.content, s.disks, s.registered(), m.expired(s, present), listed, listed & s.where((*node).holds), leader})
	lead := leadership{phase: askingWitness, seen: s.witness.ballot, parked: present & s.where((*node).parks)}
	known, highest := base.ballot, s.witness.ballot
	for i := range s.nodes {
		if highest = max(highest, s.nodes[i].promised); present.has(i) {
			known = max(known, s.nodes[i].promised)
		}
	}
	for t := known + 1; t <= highest+1; t += 2 {
		step("start a ballot", only(leader), func(s *state) {
			for i := range present.all() {
				n := &s.nodes[i]
				n.promised, n.lead = t, leadership{}
				n.stream = stream{attempt: record{content: content, ballot: t}, members: present, leaving: n.leaving, pins: m.reportsPin(n)}
				if v.fenced.has(i) && m.follows(RevokeFenced) {
					n.direct = false
					m.fence(s, i)
					n.suspended = false
				}
			}
			if s.nodes[leader].lead = lead; !v.tie {
				m.send(s, leader, accepting, 0)
			}
		})
	}
}

func (m *model) askWitness(s *state, leader int) {
	n := &s.nodes[leader]
	if s.witnessDown || s.witness.ballot != n.lead.seen && m.follows(CompareAndSwap) {
		n.lead = leadership{}
		return
	}
	s.witness = n.stream.attempt
	m.send(s, leader, accepting, 0)
}

// startRound sends renewals. Any one member may want the identity, or none.
func (m *model) startRound(s *state, leader int, step emit) {
	n := &s.nodes[leader]
	step("send renewals", only(leader), func(s *state) { m.send(s, leader, renewing, 0) })
	a := answers{present: n.stream.members, holding: n.lead.holders, pinning: n.lead.pinners}
	a.leaving = s.connected(leader) & s.where(func(n *node) bool { return n.stream.leaving })
	for i := range a.present.all() {
		if a.wanting = only(i); m.grants(grantRequest{a, n.record.content, s.disks}) {
			step("send renewals with a grant for", only(i), func(s *state) { m.send(s, leader, renewing, only(i)) })
		}
	}
}

// send starts a round. The stream of a member that it does not reach ends.
func (m *model) send(s *state, leader int, request phase, granted set) {
	l := &s.nodes[leader]
	l.lead = leadership{phase: request, waiting: l.stream.members, parked: l.lead.parked}
	reachable := s.reachable(leader)
	for i := range s.connected(leader).all() {
		if n := &s.nodes[i]; reachable.has(i) {
			n.stream.request, n.stream.granted = request, granted.has(i)
		} else {
			n.stream = stream{}
		}
	}
	if m.Detail != WholeRounds {
		return
	}
	for i := range s.connected(leader).all() {
		if request == accepting {
			m.accept(s, i)
		} else {
			m.renew(s, i)
		}
	}
}

func (m *model) accept(s *state, i int) {
	n := &s.nodes[i]
	if m.follows(AllAccept) || n.lead.phase != idle {
		n.record = n.stream.attempt
	}
	m.answer(s, i, n.stream.members|m.absent(n.stream.attempt))
}

func (m *model) renew(s *state, i int) {
	n := &s.nodes[i]
	if !m.follows(AllAccept) {
		n.record = newest(n.record, n.stream.attempt)
	}
	n.left = n.left || n.stream.leaving && (n.record.formed || !m.follows(LeaveLast))
	if n.record.formed = true; m.follows(StoreFormed) {
		n.record.content = m.form(n.record.content)
	}
	switch {
	case n.stream.leaving:
		if n.disarmed = m.follows(DisarmLeaving); n.disarmed {
			n.thaw()
		}
	case m.needsNoLease(s, i):
		n.disarmed, n.runs = true, n.runs || n.stream.granted
		n.thaw()
	case n.stream.stale == 0 || !m.follows(IgnoreExpired):
		n.direct, n.disarmed, n.runs = false, false, n.runs || n.stream.granted
		n.thaw()
	}
	if !n.stream.leaving {
		n.pinned = n.wantsPin && m.reportsPin(n) && (n.stream.pins || !m.follows(StorePinFirst))
	}
	n.overdue = n.overdue && n.expiredFor&n.stream.members != 0
	m.answer(s, i, n.stream.members)
}

func (m *model) needsNoLease(s *state, i int) bool {
	return m.leaseless(holder{s.nodes[i].record.content, s.disks, i})
}

// answer ends a request. The member's wait for the leases of the involved nodes starts again.
func (m *model) answer(s *state, i int, involved set) {
	n := &s.nodes[i]
	n.stream.request, n.stream.granted, n.stream.stale = idle, false, max(n.stream.stale, 1)-1
	for j := range involved.all() {
		s.nodes[j].expiredFor &^= only(i)
	}
	for j := range (s.leaders() & s.connected(i)).all() {
		lead := &s.nodes[j].lead
		lead.waiting &^= only(i)
		lead.holders |= s.where((*node).holds) & only(i)
		lead.pinners |= s.where(m.reportsPin) & only(i)
	}
}

func (m *model) mayTimeOut(s *state, i int) bool {
	if s.served(i) || m.Detail == VotesOnly {
		return false
	}
	if m.Faults != PlannedStop || s.nodes[i].status != up {
		return true
	}
	_, v := m.holdVote(s, s.reachable(i))
	return !v.won
}

func (m *model) timeOut(s *state, i int) {
	n := &s.nodes[i]
	n.expiredFor = s.registered() &^ only(i)
	if n.overdue = n.status == frozen; n.overdue {
		return
	}
	if n.stream.members != 0 {
		// The clock reading of its next answer comes back two requests later.
		if n.stream.stale = 2; !m.follows(ConfirmLeases) {
			n.stream.stale = 1
		}
	}
	if n.status == paused {
		n.overdue = n.runs && n.holds() && !n.disarmed
		return
	}
	if n.holds() && !n.disarmed && n.record.formed && m.TieBreaker == primary.TieLeader && m.Faults&Removal == 0 {
		s.needless = !m.vote(election{n.record.content, s.disks, s.registered() &^ only(i), s.registered()}).won
	}
	m.fence(s, i)
}

// fence ends a node's lease.
func (m *model) fence(s *state, i int) {
	if n := &s.nodes[i]; n.holds() && !n.disarmed && !n.direct {
		n.runs, n.suspended = false, m.follows(FreezeFirst)
		s.disturbed, s.hasty = m.Faults == PlannedStop, !n.suspended
	}
}
