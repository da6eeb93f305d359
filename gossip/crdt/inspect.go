package crdt

import "bytes"

// CreatedAt returns the timestamp at which the visible incarnation was created. For a deleted key it
// returns the timestamp of the delete.
func (r *Record) CreatedAt() Timestamp {
	if len(r.Meta) == 0 || r.Deleted {
		return r.Timestamp
	}
	s, err := decodeState(r)
	if err != nil || s.visible < 0 {
		return r.Timestamp
	}
	return s.incarnations[s.visible].created.timestamp
}

// Seen returns the version vector of the key.
func (r *Record) Seen() Vector {
	in := reader{b: r.Meta}
	if len(r.Meta) > 0 && in.header()&metaSeen != 0 {
		if v := in.vector(); in.err == nil {
			return v
		}
	}
	return Vector{r.Dot.Origin: r.Dot.Seq}
}

// SameContent reports whether two records of a key contain the same object. It ignores the order of
// fields and metadata.generation.
func SameContent(a, b *Record) bool {
	return a.Deleted == b.Deleted && a.UID == b.UID && (bytes.Equal(a.Value, b.Value) || bytes.Equal(a.content(), b.content()))
}

// content returns the value in canonical form, without its generation.
func (r *Record) content() []byte {
	s, err := decodeState(r)
	if err != nil || s.visible < 0 {
		return r.Value
	}
	n := parseObject(s.incarnations[s.visible].canonical().value)
	if n == nil {
		return r.Value
	}
	if meta := n.get("metadata"); meta != nil && meta.kind == object {
		meta.set("generation", nil)
	}
	return n.append(nil)
}

// Latest returns the highest timestamp in the state.
func (r *Record) Latest() Timestamp {
	if len(r.Meta) == 0 {
		return r.Timestamp
	}
	s, err := decodeState(r)
	if err != nil {
		return r.Timestamp
	}
	return max(r.Timestamp, s.maxTimestamp())
}

// forgottenDelete is a placeholder origin for the unknown delete of a tombstone that was already
// collected. No real record includes it, so no record can replace the rebuilt tombstone without a
// merge.
const forgottenDelete Origin = 1<<64 - 1

// Recall rebuilds the deletes that this replica has forgotten, so that a merge with incoming does
// not bring a deleted object back. current is the local record, or nil. seen is a set of changes
// that the replica includes. An incarnation in incoming counts as deleted if seen covers one of its
// writes and current lacks it, even if incoming has later changes to it.
//
// Merge the result with incoming; do not store it. If current is nil, seen must not be empty.
func Recall(current, incoming *Record, seen Vector) *Record {
	s := &state{visible: -1}
	out := Record{Key: incoming.Key, Timestamp: 1}
	if current != nil {
		out = *current
		if d, err := decodeState(current); err == nil {
			s = d
		}
	}
	s.seen, s.joined = s.seen.Clone(), true
	s.seen.Join(seen)
	for o, seq := range s.seen {
		if current == nil && (out.Dot.IsZero() || o < out.Dot.Origin) {
			out.Dot = Dot{o, seq}
		}
	}
	s.seen.Note(Dot{forgottenDelete, 1})
	if c, err := decodeState(incoming); err == nil {
		for _, l := range c.incarnations {
			known := s.seen.Covers(l.created.dot)
			l.writers.each(func(t *tag) { known = known || !t.constant() && s.seen.Covers(t.dot) })
			if known && s.find(l) == nil {
				s.markDeleted([]*incarnation{l}, nil)
			}
		}
	}
	s.fillRecord(&out)
	return &out
}

// Creates returns the dot of the create of each incarnation, including hidden ones.
func (r *Record) Creates() []Dot {
	s, err := decodeState(r)
	if err != nil {
		return nil
	}
	creates := make([]Dot, len(s.incarnations))
	for i, l := range s.incarnations {
		creates[i] = l.created.dot
	}
	return creates
}
