package once

import "github.com/mootkube/moot/gossip/primary"

// faults emits the faults that can happen next.
func (m *model) faults(s *state, step emit) {
	if s.faults == m.MaxFaults {
		return
	}
	fault := func(kind Fault, possible bool, name string, nodes set, change func(*state)) {
		if m.Faults&kind != 0 && possible {
			step(name, nodes, func(s *state) {
				s.faults++
				change(s)
			})
		}
	}
	for side := only(1); side < only(m.Nodes); side += 2 {
		fault(Partition, side != s.partitioned, "partition off", side, func(s *state) { s.partitioned = side })
	}
	for i := range s.registered().all() {
		n, self := &s.nodes[i], only(i)
		isUp := n.status == up
		fault(Reboot, n.status != off, "power off", self, func(s *state) { s.nodes[i].powerOff() })
		fault(Kill, isUp, "kill the daemon", self, func(s *state) { s.nodes[i].stopDaemon() })
		fault(Stall, isUp, "stall the daemon", self, func(s *state) { s.nodes[i].status = stalled })
		fault(Pause, isUp, "pause", self, func(s *state) { s.nodes[i].status = paused })
		fault(Freeze, isUp, "freeze", self, func(s *state) { s.nodes[i].status = frozen })
		fault(PlannedStop, isUp && !n.leaving, "ask to leave", self, func(s *state) { s.nodes[i].leaving = true })
		fault(PodExit, n.suspended || isUp && n.runs, "end the pod", self, func(s *state) { s.nodes[i].runs, s.nodes[i].suspended = false, false })
		fault(Pinning, isUp && (n.runs || n.wantsPin), "change the pin", self, func(s *state) { s.nodes[i].wantsPin = !n.wantsPin })
		fault(Removal, s.registered() != self, "remove", self, func(s *state) { m.remove(s, i) })
	}
	hasWitness := m.TieBreaker == primary.TieWitness
	fault(WitnessFailure, hasWitness && !s.witnessDown, "stop the witness", 0, func(s *state) { s.witnessDown = true })
	fault(WitnessFailure, hasWitness, "erase the witness", 0, m.eraseWitness)
}

func (m *model) remove(s *state, i int) {
	s.nodes[i] = node{status: removed, disarmed: true}
	if m.follows(NewMemberID) {
		s.disks.nodes[i]++
	}
}

func (m *model) eraseWitness(s *state) {
	if s.witness = (record{}); !m.follows(NewWitnessID) {
		return
	}
	s.disks.witness++
	for i := range s.where(func(n *node) bool { return n.lead.phase == askingWitness }).all() {
		s.nodes[i].lead = leadership{} // its request names the old ID
	}
}

// repairs emits the steps that end a fault.
func (m *model) repairs(s *state, step emit) {
	if s.partitioned != 0 {
		step("heal", s.partitioned, func(s *state) { s.partitioned = 0 })
	}
	if s.witnessDown {
		step("start the witness", 0, func(s *state) { s.witnessDown = false })
	}
	for i := range m.Nodes {
		if s.nodes[i].status == up {
			continue
		}
		step("bring back", only(i), func(s *state) {
			n := &s.nodes[i]
			late := n.status == paused && n.overdue
			if n.status = up; late {
				m.timeOut(s, i)
			}
		})
	}
}
