package store

import (
	"bytes"

	"github.com/mootkube/moot/gossip/crdt"
)

// prepared holds the fields that a put changes, computed by the caller before it queues the write.
// It is valid while the version it was compared with is still the newest.
type prepared struct {
	ready  bool
	rev    int64        // revision of that version, 0 if the key was unknown
	stored *crdt.Record // record of that version, nil if the key was unknown
	change crdt.Change
}

// prepare computes the changed fields of a transaction's operations. It reads and decodes in the
// caller's goroutine, to save the committer that work. It skips operations whose condition is
// already false.
func (s *Store) prepare(t *Txn) []prepared {
	var all []prepared
	v := s.view.Load()
	for branch, ops := range [2][]Op{t.Then, t.Else} {
		for i := range ops {
			op := &ops[i]
			if op.Kind == OpRange || len(op.End) > 0 || op.IgnoreValue {
				continue
			}
			if cls := classOf(op.Key); !cls.replicated || !cls.durable {
				continue
			}
			p, ok := s.prepareOp(v, t, op, branch == 0)
			if !ok {
				continue
			}
			if all == nil {
				all = make([]prepared, len(t.Then)+len(t.Else))
			}
			all[branch*len(t.Then)+i] = p
		}
	}
	return all
}

func (s *Store) prepareOp(v *view, t *Txn, op *Op, then bool) (p prepared, ok bool) {
	var last *version
	if it, found := v.items.Get(&item{key: op.Key}); found {
		last = it.newest()
	}
	if then && t.cannotSucceed(op.Key, last) {
		return prepared{}, false
	}
	if last != nil {
		r, err := s.record(last)
		if err != nil {
			return prepared{}, false // the committer reports the error
		}
		p.rev, p.stored = last.rev, r
	}
	if op.Kind == OpPut {
		p.change = crdt.DescribeChange(p.value(), op.Value, s.cfg.Schema)
	}
	p.ready = true
	return p, true
}

// validFor reports whether last is the version that p was prepared for.
func (p *prepared) validFor(last *version) bool {
	if p == nil || !p.ready {
		return false
	}
	return last == nil && p.rev == 0 || last != nil && last.rev == p.rev
}

// value returns the key's previous value.
func (p *prepared) value() []byte {
	if p.stored == nil {
		return nil
	}
	return p.stored.Value
}

// cannotSucceed reports whether a condition on the key's revision is false when last is its newest
// version.
func (t *Txn) cannotSucceed(key []byte, last *version) bool {
	var rev int64
	if last != nil && !last.deleted {
		rev = last.rev
	}
	for i := range t.If {
		g := &t.If[i]
		if g.Target == TargetMod && g.Relation == Equal && g.Int != rev && len(g.End) == 0 && string(g.Key) == string(key) {
			return true
		}
	}
	return false
}

// describe returns the record that a put replaces (nil for none) and the fields that the put
// changes. p may be nil.
func (c *committer) describe(op *Op, last *version, p *prepared) (*crdt.Record, crdt.Change) {
	cls := classOf(op.Key)
	if !cls.replicated {
		return nil, crdt.Change{}
	}
	if p.validFor(last) {
		return p.stored, p.change
	}
	now := prepared{stored: c.storedRecord(op.Key, last)}
	if !cls.durable {
		return now.stored, quickChange(op.Value)
	}
	return now.stored, crdt.DescribeChange(now.value(), op.Value, c.store.cfg.Schema)
}

// storedRecord returns the record of a key's newest version, or nil. An unreadable record is
// treated as a delete with the same dot, so that the key can still be written.
func (c *committer) storedRecord(key []byte, last *version) *crdt.Record {
	if last == nil {
		return nil
	}
	r, err := c.store.record(last)
	if err != nil {
		c.store.cfg.Log.Error("cannot read the previous value of a key", "key", string(key), "err", err)
		return &crdt.Record{Key: key, Deleted: true, Dot: last.dot, Timestamp: max(last.createdAt, 1)}
	}
	return r
}

// quickChange describes a put of a memory-only key without comparing fields. Such values merge as a
// whole: mixing the fields of two holders of a Lease makes no sense.
func quickChange(value []byte) crdt.Change {
	return crdt.Change{UID: quickText(value, `"uid":"`), APIVersion: quickText(value, `"apiVersion":"`)}
}

// quickText returns the string after the first occurrence of name in an object
// in JSON. Kubernetes writes the UID and the version of the object itself
// before any other.
func quickText(value []byte, name string) string {
	i := bytes.Index(value, []byte(name))
	if i < 0 {
		return ""
	}
	text := value[i+len(name):]
	end := bytes.IndexByte(text, '"')
	if end < 0 || end > maxText {
		return ""
	}
	return string(text[:end])
}

// maxText limits the length of a UID or an API version.
const maxText = 256
