package crdt

import (
	"hash/fnv"
	"slices"
)

// A shared UID is a version 8 UUID. All nodes assign the same one when they create the same object
// at the same point in the key's history. Their creates then start a single incarnation, which is
// identified by the UID. A create with any other UID starts a separate incarnation.
//
// The node that deletes a shared incarnation may not have seen all of its creates. So the key
// remembers the UID, and every replica that learns of it treats the incarnation as deleted.

// isShared reports whether uid is a shared UID.
func isShared(uid string) bool { return len(uid) == 36 && uid[14] == '8' }

// constantTag derives a tag from content, so that creates with equal content get equal tags.
func constantTag(content []byte, seq uint64) tag {
	h := fnv.New64a()
	_, _ = h.Write(content)
	return tag{dot: Dot{Origin: Origin(h.Sum64() | 1), Seq: seq}}
}

// constant reports whether the tag comes from constantTag and not from a write.
func (t tag) constant() bool { return t.timestamp == 0 && !t.isZero() }

// newSharedIncarnation returns the incarnation for a create with a shared UID. Its top-level
// fields, except metadata, are tagged by content. Equal creates can therefore be joined field by
// field; where they differ, one wins.
func newSharedIncarnation(t tag, ch Change, value []byte) *incarnation {
	l := newIncarnation(t, ch.UID, ch.APIVersion, value)
	n := parseObject(value)
	if n == nil || !hasMergeableMetadata(n) {
		return l
	}
	l.shared = true
	l.writers = &writers{whole: constantTag([]byte(ch.APIVersion+" "+n.get("kind").text()), 1), form: formFields}
	meta := objectMeta()
	for _, m := range n.members {
		c := &writers{}
		if m.name == "metadata" {
			c.add(added(m.node, meta), t)
			c.prune()
		} else {
			c.whole = constantTag(m.node.append(nil), 2)
		}
		if !c.isZero() {
			l.writers.children = append(l.writers.children, child[*writers]{m.name, c})
		}
	}
	if c := l.writers.child("metadata"); c != nil {
		c.children = slices.DeleteFunc(c.children, func(k child[*writers]) bool { return k.name == "generation" })
	}
	return l
}

// same reports whether l and m are copies of the same incarnation.
func (l *incarnation) same(m *incarnation) bool {
	if l.shared || m.shared {
		return l.shared && m.shared && l.uid == m.uid
	}
	return l.created.dot == m.created.dot
}

// markDeleted remembers the UIDs of the given shared incarnations as deleted, except for keep.
func (s *state) markDeleted(incarnations []*incarnation, keep *incarnation) {
	for _, l := range incarnations {
		if l != keep && l.shared && !slices.Contains(s.ended, l.uid) {
			s.ended = append(s.ended, l.uid)
		}
	}
	slices.Sort(s.ended)
}

// knowsDeleted reports whether s has seen the delete of l. l must not be in s.
func (s *state) knowsDeleted(l *incarnation) bool {
	if l.shared {
		return slices.Contains(s.ended, l.uid)
	}
	return s.seen.Covers(l.created.dot)
}
