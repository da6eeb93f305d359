package crdt

import (
	"bytes"
	"fmt"
	"slices"
)

// Outcome describes what a merge did to the current record.
type Outcome int

const (
	Kept     Outcome = iota // the current record includes the incoming one; nothing changes
	Replaced                // the incoming record includes the current one and replaces it
	Merged                  // the records had concurrent changes and were joined
)

// String returns the outcome as one word.
func (o Outcome) String() string {
	switch o {
	case Kept:
		return "kept"
	case Replaced:
		return "replaced"
	case Merged:
		return "merged"
	}
	return fmt.Sprintf("outcome %d", int(o))
}

// Merge joins a record from another replica into the current record of the same key. current is nil
// if the key was never written here. Merge is commutative, associative and idempotent with respect
// to the output of [AppendState].
//
// If one record includes the other, Merge returns it unchanged and decodes no value. A joined
// record has the dot and the timestamp of incoming. The caller fills in revisions, version and
// lease. Errors wrap [ErrMalformed].
func Merge(current, incoming *Record) (*Record, Outcome, []Conflict, error) {
	if current == nil {
		return incoming, Replaced, nil, nil
	}
	if !bytes.Equal(current.Key, incoming.Key) {
		return nil, Kept, nil, fmt.Errorf("merge key %q: %w: the other key is %q", current.Key, ErrMalformed, incoming.Key)
	}
	if out, ok := dominant(current, incoming); ok {
		if out == current {
			return current, Kept, nil, nil
		}
		return incoming, Replaced, nil, nil
	}
	a, err := decodeState(current)
	if err != nil {
		return nil, Kept, nil, fmt.Errorf("merge key %q: current record: %w", current.Key, err)
	}
	b, err := decodeState(incoming)
	if err != nil {
		return nil, Kept, nil, fmt.Errorf("merge key %q: incoming record: %w", current.Key, err)
	}
	switch {
	case a.seen.Includes(b.seen):
		return current, Kept, nil, nil
	case b.seen.Includes(a.seen):
		return incoming, Replaced, nil, nil
	}
	s, conflicts := join(current.Key, a, b)
	r := &Record{Key: current.Key, Dot: incoming.Dot, Timestamp: incoming.Timestamp, Unknown: incoming.Unknown}
	s.fillRecord(r)
	return r, Merged, conflicts, nil
}

// dominant returns the record that includes the other, if the dots alone show that.
func dominant(current, incoming *Record) (*Record, bool) {
	switch {
	case !incoming.Joined() && current.Covers(incoming.Dot):
		return current, true
	case !current.Joined() && incoming.Covers(current.Dot):
		return incoming, true
	}
	return nil, false
}

// join is the join of two states, neither of which includes the other.
func join(key []byte, a, b *state) (*state, []Conflict) {
	s := &state{seen: a.seen.Clone(), joined: true}
	s.seen.Join(b.seen)
	delete(s.seen, forgottenDelete)
	j := &joiner{key: string(key), a: side{seen: a.seen}, b: side{seen: b.seen}}
	s.ended = slices.Compact(slices.Sorted(slices.Values(slices.Concat(a.ended, b.ended))))
	for _, l := range a.incarnations {
		switch m := b.find(l); {
		case m != nil:
			s.incarnations = append(s.incarnations, j.joinIncarnation(l, m))
		case !b.knowsDeleted(l):
			s.incarnations = append(s.incarnations, l)
		default:
			j.noteDeleted(l, b.seen)
		}
	}
	for _, m := range b.incarnations {
		switch {
		case a.find(m) != nil:
		case !a.knowsDeleted(m):
			s.incarnations = append(s.incarnations, m)
		default:
			j.noteDeleted(m, a.seen)
		}
	}
	slices.SortFunc(s.incarnations, func(l, m *incarnation) int { return l.created.compare(m.created) })
	s.chooseVisible()
	for i, l := range s.incarnations {
		switch {
		case i == s.visible:
		case a.hides(l) || b.hides(l):
			// The conflict was reported when l was hidden. Report it again only if l has since been
			// written on a side where it was still visible.
			if s.visible >= 0 && i > s.visible && (a.hides(l) && b.hasUnseenVisibleWrites(l, a.seen) || b.hides(l) && a.hasUnseenVisibleWrites(l, b.seen)) {
				j.noteHidden(l, s.incarnations[s.visible])
			}
		case s.visible >= 0 && i > s.visible:
			j.noteHidden(l, s.incarnations[s.visible])
		default:
			j.noteFinalized(l, a.find(l), b.find(l))
		}
	}
	return s, j.sorted()
}

// hasUnseenVisibleWrites reports whether l is visible in s and has writes that seen does not cover.
func (s *state) hasUnseenVisibleWrites(l *incarnation, seen Vector) bool {
	m := s.find(l)
	return m != nil && !s.hides(l) && !newest(m.writers, seen).isZero()
}

// hides reports whether l is in s and not visible.
func (s *state) hides(l *incarnation) bool {
	for i, m := range s.incarnations {
		if m.same(l) {
			return i != s.visible
		}
	}
	return false
}

// canonical returns l with its value in canonical form.
func (l *incarnation) canonical() *incarnation {
	n := parseObject(l.value)
	if n == nil {
		return l
	}
	mergeApplierEntries(n)
	out := *l
	origin := l.created.dot.Origin
	out.steps = l.steps.of(origin, n).set(origin, n)
	normalizeManagedFields(n)
	out.writers.normalizeOwners(n)
	out.value = n.append(make([]byte, 0, len(l.value)))
	return &out
}

// joinIncarnation joins the two sides' copies of one incarnation. If one copy includes the other,
// it is returned byte for byte. Other changes of the key must not affect the result, because some
// replicas may have forgotten them.
func (j *joiner) joinIncarnation(l, m *incarnation) *incarnation {
	switch {
	case l.includes(m):
		return l
	case m.includes(l):
		return m
	}
	out := &incarnation{created: l.created, shared: l.shared, uid: l.uid, merged: true, seen: l.seen.Clone()}
	out.seen.Join(m.seen)
	if m.created.compare(l.created) < 0 {
		out.created = m.created
	}
	j.uid = l.uid
	j.a.value, j.b.value = parseObject(l.value), parseObject(m.value)
	if j.a.value == nil || j.b.value == nil {
		// One value is not a JSON object, so one of the two wins completely.
		win := l
		if c := l.writers.whole.compare(m.writers.whole); c < 0 || c == 0 && bytes.Compare(l.value, m.value) < 0 {
			win = m
		}
		if lose := map[bool]*incarnation{true: m, false: l}[win == l]; !bytes.Equal(win.value, lose.value) {
			j.noteOpaque(lose, win)
		}
		out.writers, out.value, out.apiVersion = win.writers, win.value, win.apiVersion
		return out.canonical()
	}
	mergeApplierEntries(j.a.value)
	mergeApplierEntries(j.b.value)
	raised := joinSteps(l.steps.of(l.created.dot.Origin, j.a.value), m.steps.of(m.created.dot.Origin, j.b.value), l.seen, m.seen)
	for _, n := range []*node{j.a.value, j.b.value} {
		if meta := n.get("metadata"); meta != nil && meta.kind == object {
			meta.set("generation", nil)
		}
	}
	var entries []string
	if l.writers.whole == m.writers.whole {
		entries = managers(j.a.value.get("apiVersion").text(), []*node{j.a.value, j.b.value}, l.writers, m.writers)
		for _, c := range []*writers{l.writers, m.writers} {
			c.mergeAppliers()
			c.expandOwners(entries)
		}
	}
	c, v := j.joinField(l.writers, j.a.value, m.writers, j.b.value)
	c.collapseOwners(entries)
	if v == nil {
		v = &node{kind: object}
	}
	out.steps = raised.set(out.created.dot.Origin, v)
	normalizeManagedFields(v)
	c.normalizeOwners(v)
	out.writers, out.apiVersion = c, v.get("apiVersion").text()
	out.value = v.append(make([]byte, 0, len(l.value)+len(m.value)/4))
	return out
}

// finalized reports whether the object's deletion is complete: it has a deletion timestamp, no
// grace period and no finalizers. The API server would have deleted the object instead of writing
// this value.
func (l *incarnation) finalized() bool {
	if !bytes.Contains(l.value, []byte(`"deletionTimestamp"`)) {
		return false
	}
	n := parseObject(l.value)
	meta := n.get("metadata")
	if meta.get("deletionTimestamp").text() == "" || meta.get("deletionGracePeriodSeconds").integer() > 0 {
		return false
	}
	if f := meta.get("finalizers"); f != nil && len(f.items) > 0 {
		return false
	}
	if n.get("kind").text() == "Namespace" {
		if f := n.at("spec", "finalizers"); f != nil && len(f.items) > 0 {
			return false
		}
	}
	return true
}
