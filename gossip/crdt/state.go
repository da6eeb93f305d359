package crdt

import (
	"cmp"
	"encoding/binary"
)

// tag is a dot with its timestamp. Tags order writes; the zero tag comes first.
type tag struct {
	timestamp Timestamp
	dot       Dot
}

func (t tag) compare(u tag) int {
	return cmp.Or(cmp.Compare(t.timestamp, u.timestamp), cmp.Compare(t.dot.Origin, u.dot.Origin), cmp.Compare(t.dot.Seq, u.dot.Seq))
}

func (t tag) isZero() bool { return t == tag{} }

// incarnation is one object under a key, from its create to its delete. It is identified by its
// create or, if it is shared, by its UID.
type incarnation struct {
	created    tag // the oldest create, if there were several
	shared     bool
	writers    *writers // last writer of each field of value
	steps      steps    // increments of metadata.generation
	seen       Vector   // the key's version vector at the last write; their join if merged
	merged     bool     // value is the join of several concurrent writes
	uid        string
	apiVersion string
	value      []byte
}

// newIncarnation returns the incarnation that a create of value starts.
func newIncarnation(t tag, uid, apiVersion string, value []byte) *incarnation {
	return &incarnation{created: t, writers: &writers{whole: t}, uid: uid, apiVersion: apiVersion, value: value}
}

// includes reports whether l has all changes of m, another copy of the same incarnation.
func (l *incarnation) includes(m *incarnation) bool { return l.seen.Includes(m.seen) }

// fresh reports whether l is unchanged since its create.
func (l *incarnation) fresh() bool {
	return !l.shared && len(l.writers.children) == 0 && l.writers.marker.isZero() && l.writers.whole == l.created && l.steps == nil
}

// state is the state of one key, an element of a join-semilattice. It depends only on the changes
// in seen. Incarnations are sorted by their create.
type state struct {
	seen         Vector
	joined       bool // the latest changes in seen are concurrent
	incarnations []*incarnation
	visible      int      // index into incarnations, -1 if none is visible
	ended        []string // sorted UIDs of deleted shared incarnations
}

// chooseVisible makes the oldest incarnation visible. It skips incarnations whose deletion was
// completed by a join.
func (s *state) chooseVisible() {
	s.visible = -1
	for i, l := range s.incarnations {
		if !l.merged || !l.finalized() {
			s.visible = i
			return
		}
	}
}

// fillRecord copies the visible object and the encoded state into r.
func (s *state) fillRecord(r *Record) {
	r.Deleted = s.visible < 0
	if !r.Deleted {
		l := s.incarnations[s.visible]
		r.Value, r.UID, r.APIVersion = l.value, l.uid, l.apiVersion
	}
	r.Meta = s.appendMeta(nil, r)
}

// metaVersion is the version of the encoding of [Record.Meta]. The encoding omits everything that
// the record's other fields imply. It is empty for a key that was written once, and for a deleted
// key that only one origin wrote.
const metaVersion = 1

const (
	metaSeen         = 1 << iota // a version vector follows; otherwise it is just the record's dot
	metaIncarnations             // incarnations follow; otherwise there is none, or one that this record created
	metaJoined                   // the record's dot does not cover all that was seen
	metaEnded                    // UIDs of deleted shared incarnations follow
)

const (
	incarnationVisible = 1 << iota // its value is the record's value
	incarnationWriters             // writers follow; otherwise the create wrote all fields
	incarnationSteps               // generation steps follow
	incarnationShared              // it is identified by its UID
	incarnationSeen                // its version vector follows; otherwise seen and merged come from the state
	incarnationMerged              // merged is set; only with incarnationSeen
)

// appendMeta appends the encoding of s to b. It omits everything that r implies.
func (s *state) appendMeta(b []byte, r *Record) []byte {
	var flags byte
	own := Vector{r.Dot.Origin: r.Dot.Seq}
	if s.joined || !own.Includes(s.seen) {
		flags |= metaSeen
	}
	if s.joined {
		flags |= metaJoined
	}
	plain := len(s.incarnations) == 0 && r.Deleted ||
		len(s.incarnations) == 1 && !r.Deleted && s.incarnations[0].fresh() && s.incarnations[0].created == tag{r.Timestamp, r.Dot} &&
			(!s.joined || own.Includes(s.incarnations[0].seen))
	if !plain {
		flags |= metaIncarnations
	}
	if len(s.ended) > 0 {
		flags |= metaEnded
	}
	if flags == 0 {
		return b
	}
	b = append(b, metaVersion, flags)
	if flags&metaSeen != 0 {
		b = s.seen.Append(b)
	}
	if flags&metaEnded != 0 {
		b = s.appendEnded(b)
	}
	if flags&metaIncarnations != 0 {
		b = s.appendIncarnations(b)
	}
	return b
}

func (s *state) appendEnded(b []byte) []byte {
	b = binary.AppendUvarint(b, uint64(len(s.ended)))
	for _, uid := range s.ended {
		b = appendBlob(b, uid)
	}
	return b
}

func (r *reader) ended() []string {
	var all []string
	for range r.count(1) {
		uid := string(r.bytes())
		if r.err != nil {
			return nil
		}
		if len(all) > 0 && uid <= all[len(all)-1] {
			r.fail("deleted UIDs out of order")
			return nil
		}
		all = append(all, uid)
	}
	return all
}

func (s *state) appendIncarnations(b []byte) []byte {
	b = binary.AppendUvarint(b, uint64(len(s.incarnations)))
	for i, l := range s.incarnations {
		var flags byte
		if i == s.visible {
			flags |= incarnationVisible
		}
		if !l.fresh() {
			flags |= incarnationWriters
		}
		if l.steps != nil {
			flags |= incarnationSteps
		}
		if l.shared {
			flags |= incarnationShared
		}
		if !l.seen.Includes(s.seen) {
			flags |= incarnationSeen
			if l.merged {
				flags |= incarnationMerged
			}
		}
		b = append(b, flags)
		b = appendTag(b, l.created)
		if flags&incarnationSeen != 0 {
			b = l.seen.Append(b)
		}
		if flags&incarnationWriters != 0 {
			b = appendWriters(b, l.writers)
		}
		if flags&incarnationSteps != 0 {
			b = l.steps.append(b)
		}
		if flags&incarnationVisible == 0 {
			b = appendBlob(b, l.uid)
			b = appendBlob(b, l.apiVersion)
			b = appendBlob(b, l.value)
		}
	}
	return b
}

func appendTag(b []byte, t tag) []byte {
	b = binary.BigEndian.AppendUint64(b, uint64(t.dot.Origin))
	b = binary.AppendUvarint(b, t.dot.Seq)
	return binary.BigEndian.AppendUint64(b, uint64(t.timestamp))
}

func appendBlob[T string | []byte](b []byte, v T) []byte {
	b = binary.AppendUvarint(b, uint64(len(v)))
	return append(b, v...)
}

func (r *reader) tag() tag {
	t := r.anyTag()
	if r.err == nil && t.timestamp == 0 {
		r.fail("empty timestamp")
	}
	return t
}

// anyTag reads a tag that may be a constant one.
func (r *reader) anyTag() tag {
	t := tag{dot: Dot{Origin: Origin(r.uint64()), Seq: r.uvarint()}, timestamp: Timestamp(r.uint64())}
	if r.err == nil && (t.dot.Origin == 0 || t.dot.Seq == 0) {
		r.fail("empty dot")
	}
	return t
}

// header reads the version and flags at the start of [Record.Meta].
func (r *reader) header() (flags byte) {
	if r.byte() != metaVersion && r.err == nil {
		r.fail("unknown version of the state")
	}
	flags = r.byte()
	if r.err == nil && (flags == 0 || flags&^(metaSeen|metaIncarnations|metaJoined|metaEnded) != 0) {
		r.fail("unknown flags")
	}
	return flags
}

// decodeState returns the state that r carries.
func decodeState(r *Record) (*state, error) {
	s := &state{visible: -1}
	var flags byte
	in := reader{b: r.Meta}
	if len(r.Meta) > 0 {
		flags = in.header()
	}
	if flags&metaSeen != 0 {
		s.seen = in.vector()
	} else {
		s.seen = Vector{r.Dot.Origin: r.Dot.Seq}
	}
	s.joined = flags&metaJoined != 0
	if flags&metaEnded != 0 {
		s.ended = in.ended()
	}
	switch {
	case flags&metaIncarnations != 0:
		in.incarnations(s, r)
	case !r.Deleted:
		l := newIncarnation(tag{r.Timestamp, r.Dot}, r.UID, r.APIVersion, r.Value)
		if l.seen = s.seen; s.joined {
			l.seen = Vector{r.Dot.Origin: r.Dot.Seq}
		}
		s.incarnations, s.visible = []*incarnation{l}, 0
	}
	if in.err == nil && len(in.b) > 0 {
		in.fail("bytes after the end")
	}
	if in.err == nil && !s.seen.Covers(r.Dot) {
		in.fail("the state lacks its own change")
	}
	if in.err != nil {
		return nil, in.err
	}
	return s, nil
}

func (r *reader) incarnations(s *state, rec *Record) {
	n := r.count(18)
	for i := range n {
		l := r.incarnation(s)
		if r.err != nil {
			return
		}
		if l.value == nil {
			if s.visible >= 0 || rec.Deleted {
				r.fail("the wrong incarnation is visible")
				return
			}
			s.visible = i
			l.uid, l.apiVersion, l.value = rec.UID, rec.APIVersion, rec.Value
		}
		if i > 0 && s.incarnations[i-1].created.compare(l.created) >= 0 {
			r.fail("incarnations out of order")
			return
		}
		s.incarnations = append(s.incarnations, l)
	}
	if s.visible < 0 && !rec.Deleted {
		r.fail("no incarnation is visible")
	}
}

// incarnation reads one incarnation. The value of the visible one is nil.
func (r *reader) incarnation(s *state) *incarnation {
	flags := r.byte()
	if flags >= incarnationMerged<<1 || flags&incarnationMerged != 0 && flags&incarnationSeen == 0 {
		r.fail("unknown incarnation flags")
	}
	l := &incarnation{created: r.tag(), shared: flags&incarnationShared != 0, seen: s.seen, merged: s.joined}
	l.writers = &writers{whole: l.created}
	if flags&incarnationSeen != 0 {
		l.seen, l.merged = r.vector(), flags&incarnationMerged != 0
		if r.err == nil && (!s.joined || l.seen.Includes(s.seen) || !s.seen.Includes(l.seen)) {
			r.fail("version vector of an incarnation does not match the key's")
		}
	}
	if r.err == nil && !l.seen.Covers(l.created.dot) {
		r.fail("create of an incarnation is not in its version vector")
	}
	if flags&incarnationWriters != 0 {
		l.writers = r.writers(l.seen)
	}
	if flags&incarnationSteps != 0 {
		l.steps = r.steps()
	}
	if flags&incarnationVisible == 0 {
		l.uid, l.apiVersion = string(r.bytes()), string(r.bytes())
		l.value = append([]byte{}, r.bytes()...)
	}
	return l
}

// maxTimestamp returns the highest timestamp in the state.
func (s *state) maxTimestamp() Timestamp {
	var h Timestamp
	for _, l := range s.incarnations {
		h = max(h, l.created.timestamp)
		l.writers.each(func(t *tag) { h = max(h, t.timestamp) })
	}
	return h
}

// find returns the copy of l in s, or nil.
func (s *state) find(l *incarnation) *incarnation {
	for _, m := range s.incarnations {
		if m.same(l) {
			return m
		}
	}
	return nil
}
