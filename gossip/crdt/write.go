package crdt

import "slices"

// Put returns the record for a local write of value. current is the key's record, or nil if the key
// was never written. ch is the result of [DescribeChange] for the two values. dot must be new. Put
// raises timestamp above all timestamps in current, and deletes hidden incarnations.
//
// The caller fills in revisions, version and lease.
func Put(current *Record, key, value []byte, dot Dot, timestamp Timestamp, ch Change) *Record {
	s, timestamp := nextState(current, dot, timestamp)
	if ch.isZero() {
		var old []byte
		if current != nil {
			old = current.Value
		}
		ch = DescribeChange(old, value, nil)
		ch.Paths = nil
	}
	now := tag{timestamp, dot}
	var next *incarnation
	switch {
	case s.visible >= 0 && s.incarnations[s.visible].uid == ch.UID:
		next = s.incarnations[s.visible].write(newIncarnation(now, ch.UID, ch.APIVersion, value), ch)
		s.markDeleted(s.incarnations, s.incarnations[s.visible])
	case isShared(ch.UID) && !slices.Contains(s.ended, ch.UID) && !s.hasUID(ch.UID):
		next = newSharedIncarnation(now, ch, value)
		s.markDeleted(s.incarnations, nil)
	default:
		next = newIncarnation(now, ch.UID, ch.APIVersion, value)
		s.markDeleted(s.incarnations, nil)
	}
	next.seen = s.seen
	s.incarnations, s.visible, s.joined = []*incarnation{next}, 0, false
	r := &Record{Key: key, Dot: dot, Timestamp: timestamp}
	s.fillRecord(r)
	return r
}

// hasUID reports whether one of the incarnations has the UID.
func (s *state) hasUID(uid string) bool {
	return slices.ContainsFunc(s.incarnations, func(l *incarnation) bool { return l.uid == uid })
}

// write returns l after an update. next is the incarnation that the same write would have started
// as a create.
func (l *incarnation) write(next *incarnation, ch Change) *incarnation {
	now := next.created
	next.created, next.shared = l.created, l.shared
	next.steps = l.steps.raise(l.created.dot.Origin, now.dot.Origin, ch.Step, ch.Generation)
	if len(ch.Paths) == 0 {
		return next
	}
	p, err := decodePaths(ch.Paths)
	if err != nil || l.apiVersion != ch.APIVersion {
		return next
	}
	next.writers = l.writers
	next.writers.add(p, now)
	next.writers.bound(now)
	return next
}

// Delete returns the record for a local delete of key. current is the key's record, or nil if the
// key was never written. All incarnations of the key are deleted.
func Delete(current *Record, key []byte, dot Dot, timestamp Timestamp) *Record {
	s, timestamp := nextState(current, dot, timestamp)
	s.markDeleted(s.incarnations, nil)
	s.incarnations, s.visible, s.joined = nil, -1, false
	r := &Record{Key: key, Dot: dot, Timestamp: timestamp}
	s.fillRecord(r)
	return r
}

// nextState returns the state of current with dot added to its version vector, and the timestamp
// for that change.
func nextState(current *Record, dot Dot, timestamp Timestamp) (*state, Timestamp) {
	if current == nil {
		return &state{seen: Vector{dot.Origin: dot.Seq}, visible: -1}, max(timestamp, 1)
	}
	s, err := decodeState(current)
	if err != nil {
		// Records are validated on arrival, so this should not happen. Keep the visible value.
		s = &state{seen: Vector{current.Dot.Origin: current.Dot.Seq}, visible: -1}
		if !current.Deleted {
			s.visible, s.incarnations = 0, []*incarnation{newIncarnation(tag{current.Timestamp, current.Dot}, current.UID, current.APIVersion, current.Value)}
			s.incarnations[0].seen = s.seen
		}
	}
	s.seen.Note(dot)
	return s, max(timestamp, current.Timestamp+1, s.maxTimestamp()+1)
}
