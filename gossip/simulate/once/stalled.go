package once

import "github.com/mootkube/moot/gossip/primary"

// renewFences emits the leases that a leader gives to the fences of stalled daemons. Such a node is
// assumed to run another pod as well, so its fence always wants a lease.
func (m *model) renewFences(s *state, leader int, step emit) {
	n := &s.nodes[leader]
	confirmed := n.lead.phase == renewing && n.lead.waiting == 0 && s.served(leader)
	if !confirmed && m.follows(ConfirmDirect) {
		return
	}
	lost := m.absent(n.record) | m.stalled(n.record)
	if !m.follows(RenewUnfenced) {
		lost = s.registered()
	}
	for i := range (lost & s.side(leader) & s.where(func(n *node) bool { return n.status == stalled && !n.disarmed })).all() {
		holder := primary.Report{Member: s.disks.member(i), Held: []string{"db"}}
		if m.stalled(n.record).has(i) && s.nodes[i].holds() && m.contents[n.record.content].MustRevoke(holder) {
			continue // it holds more than is listed
		}
		step("renew the fence", only(i), func(s *state) {
			s.nodes[i].direct = true
			s.nodes[i].thaw()
		})
	}
}

// listed returns the nodes whose fences have told a leader all that they hold.
func (m *model) listed(s *state, present set) set {
	answered := s.side(present.first()) & s.where(func(n *node) bool { return n.direct })
	if !m.follows(ListLate) {
		return answered
	}
	return answered & s.timedOut(present)
}

// expired returns the nodes whose leases have all ended.
func (m *model) expired(s *state, present set) set {
	return s.timedOut(present) &^ s.where(func(n *node) bool { return n.direct && m.follows(AwaitDirect) })
}
