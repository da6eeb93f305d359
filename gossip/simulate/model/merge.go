package model

// mergeLogs returns the log of the new leader n. It starts from n's own log, or the longest log
// that extends it, and merges in the additional entries of the members.
func (m *model) mergeLogs(s *state, n *node, winners set) log {
	kept := n.log
	for k := range m.Nodes {
		if n.members.has(k) && n.promises[k].beginsWith(&kept) {
			kept = n.promises[k]
		}
	}
	for k := range m.Nodes {
		if n.members.has(k) {
			kept = m.merge(s, kept, &n.promises[k], winners.has(k))
		}
	}
	m.checkUndone(s, n, &kept)
	return kept
}

// merge returns the kept log with the changes of the other one added. If both
// changed the object, one change wins and the other is recorded as lost.
func (m *model) merge(s *state, kept log, other *log, otherWins bool) log {
	ours, theirs := kept.current(), other.current()
	var flags entry
	switch {
	case theirs == 0 || kept.writes().has(theirs.write()):
		flags = lostFlag // ours is newer
	case ours == 0 || other.ordered(ours.write(), theirs.write()):
		// theirs is newer
	case m.Without != TailLoses && s.takeover[ours.term()].has(theirs.term()):
		flags = lostFlag // ours took over from their term, without their change
		m.checkTail(s, theirs, ours)
	case m.Without != TailLoses && s.takeover[theirs.term()].has(ours.term()):
		m.checkTail(s, ours, theirs)
	case !otherWins:
		flags = lostFlag
	}
	merged := kept
	for _, e := range other.entries[:other.len()] {
		if kept.writes().has(e.write()) || m.Without == TakeoverRevision && kept.seemsToHave(e) {
			continue
		}
		merged.add(newEntry(e.term(), e.write(), mergedFlag|flags|e&lostFlag))
	}
	return merged
}
