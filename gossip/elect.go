package gossip

// Elect returns the leader: the live member with the earliest start time. Names break ties.
// Leadership is stable because a member that joins is always younger, whatever its clock said at
// startup (starttime.go), and a member that restarts gets a new start time. A suspect leader stays
// leader until it is declared dead, because a leader change costs more than waiting. A restarting
// member does not lead.
func Elect(members []Member) (leader Member, ok bool) {
	for _, m := range members {
		if m.State != StateAlive && m.State != StateSuspect {
			continue
		}
		if !ok || m.StartTime < leader.StartTime || m.StartTime == leader.StartTime && m.Name < leader.Name {
			leader, ok = m, true
		}
	}
	return leader, ok
}
