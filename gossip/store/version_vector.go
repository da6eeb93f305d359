package store

import (
	"encoding/binary"
	"fmt"
	"maps"

	"github.com/cockroachdb/pebble/v2"

	"github.com/mootkube/moot/gossip/crdt"
)

// versionVector says which changes a replica includes. An entry n for origin o means that the
// replica has all replicated changes of o up to sequence number n.
type versionVector struct {
	own    crdt.Dot    // this store's last durable change
	memory crdt.Dot    // this store's last memory-only change
	others crdt.Vector // all other origins; immutable
}

// upTo returns the sequence number up to which the changes of o are included.
func (c *versionVector) upTo(o crdt.Origin) uint64 {
	switch o {
	case c.own.Origin:
		return c.own.Seq
	case c.memory.Origin:
		return c.memory.Seq
	}
	return c.others[o]
}

func (c *versionVector) covers(d crdt.Dot) bool { return d.Seq <= c.upTo(d.Origin) }

func (c *versionVector) includes(v crdt.Vector) bool {
	for o, seq := range v {
		if seq > c.upTo(o) {
			return false
		}
	}
	return true
}

func (c *versionVector) vector() crdt.Vector {
	v := c.others.Clone()
	if c.own.Seq > 0 {
		v[c.own.Origin] = c.own.Seq
	}
	if c.memory.Seq > 0 {
		v[c.memory.Origin] = c.memory.Seq
	}
	return v
}

// withEntries returns a version vector with the entries of v and the own origins of c.
func (c *versionVector) withEntries(v crdt.Vector) versionVector {
	next := versionVector{own: crdt.Dot{Origin: c.own.Origin}, memory: crdt.Dot{Origin: c.memory.Origin}, others: v.Clone()}
	next.own.Seq, next.memory.Seq = v[c.own.Origin], v[c.memory.Origin]
	delete(next.others, c.own.Origin)
	delete(next.others, c.memory.Origin)
	return next
}

// setIncluded replaces the version vector.
func (c *committer) setIncluded(next versionVector) {
	for _, v := range []crdt.Vector{c.head.included.vector(), next.vector()} {
		for o := range v {
			if !isVolatile(o) {
				c.unsaved[o] = struct{}{}
			}
		}
	}
	c.head.included = next
	c.updateBeyond(nil)
}

// vectorAdvance records that the version vector grew by dots at revision rev. The history up to rev
// contains those changes.
type vectorAdvance struct {
	rev  int64
	dots []crdt.Dot
}

// volatileOrigin marks an origin whose changes are kept in memory only.
const volatileOrigin = crdt.Origin(1) << 63

func isVolatile(o crdt.Origin) bool { return o&volatileOrigin != 0 }

// durableOrigins returns v without the memory-only origins.
func durableOrigins(v crdt.Vector) crdt.Vector {
	kept := make(crdt.Vector, len(v))
	for o, seq := range v {
		if !isVolatile(o) {
			kept[o] = seq
		}
	}
	return kept
}

// Vector returns this replica's version vector. An entry n for origin o means that the replica has
// all replicated changes of o up to n. The caller owns the result.
func (s *Store) Vector() crdt.Vector {
	v := s.view.Load()
	return v.included.vector()
}

// Origin returns the data directory's current origin.
func (s *Store) Origin() crdt.Origin { return s.view.Load().included.own.Origin }

// includeOwn adds the local change d to the version vector.
func (c *committer) includeOwn(d crdt.Dot, cls class) {
	if !cls.replicated {
		return
	}
	if cls.durable {
		c.head.included.own.Seq = d.Seq
		c.unsaved[d.Origin] = struct{}{}
	} else {
		c.head.included.memory.Seq = d.Seq
	}
}

// include adds v to the version vector. The head must contain all changes that v covers.
func (c *committer) include(v crdt.Vector) {
	vv := &c.head.included
	var dots []crdt.Dot
	for o, seq := range v {
		d := crdt.Dot{Origin: o, Seq: seq}
		if o == 0 || vv.covers(d) {
			continue
		}
		dots = append(dots, d)
		switch o {
		case vv.own.Origin:
			vv.own.Seq = seq
		case vv.memory.Origin:
			vv.memory.Seq = seq
		}
		if !isVolatile(o) {
			c.unsaved[o] = struct{}{}
		}
	}
	if len(dots) == 0 {
		return
	}
	others := vv.others.Clone()
	for _, d := range dots {
		if d.Origin != vv.own.Origin && d.Origin != vv.memory.Origin {
			others.Note(d)
		}
	}
	vv.others = others
	c.adoptOrphans(dots)
	c.head.advances = append(c.head.advances, vectorAdvance{rev: c.head.rev, dots: dots})
}

// Uncovered returns the peers' durable changes that this replica has but that its version vector does
// not cover. Earlier changes of the same origins are still on their way, or lost.
func (s *Store) Uncovered() crdt.Vector { return s.view.Load().beyond }

// updateBeyond adds the records that the version vector does not cover to head.beyond, and removes
// the entries that it covers by now.
func (c *committer) updateBeyond(records []*crdt.Record) {
	h, next := &c.head, crdt.Vector{}
	for o, seq := range h.beyond {
		h.addBeyond(next, crdt.Dot{Origin: o, Seq: seq})
	}
	for _, r := range records {
		if string(r.Key) == forgottenMarkerKey {
			continue
		}
		h.addSeen(next, r)
	}
	if len(c.tombstones.uncovered) > 0 && !maps.Equal(next, h.beyond) {
		c.tombstones.requeueUncovered()
	}
	h.beyond = next
}

// addSeen adds the changes in r's own vector that the view does not include. Checking r.Dot is not
// enough: an included edit may build on a change that is not included.
func (v *view) addSeen(beyond crdt.Vector, r *crdt.Record) {
	for o, seq := range r.Seen() {
		v.addBeyond(beyond, crdt.Dot{Origin: o, Seq: seq})
	}
}

func (v *view) addBeyond(beyond crdt.Vector, d crdt.Dot) {
	if !isVolatile(d.Origin) && !v.included.covers(d) {
		beyond.Note(d)
	}
}

// saveVector adds the changed entries of the version vector to the batch.
func (c *committer) saveVector(b *batch) {
	for o := range c.unsaved {
		seq := c.head.included.others[o]
		if o == c.head.included.own.Origin {
			seq = c.head.included.own.Seq
		}
		c.must(c.disk(b).Set(vectorKey(o), encodeNumber(int64(seq)), nil))
	}
	clear(c.unsaved)
}

func vectorKey(o crdt.Origin) []byte { return numberKey(vectorPrefix, int64(o)) }

// readVector reads the saved version vector.
func (l *loader) readVector(db *pebble.DB) (err error) {
	iter, err := db.NewIter(&pebble.IterOptions{
		LowerBound: []byte{vectorPrefix}, UpperBound: []byte{vectorPrefix + 1},
	})
	if err != nil {
		return err
	}
	defer func() {
		if e := iter.Close(); err == nil {
			err = e
		}
	}()
	others := crdt.Vector{}
	for ok := iter.First(); ok; ok = iter.Next() {
		seq, err := decodeNumber(iter.Value())
		if err != nil || len(iter.Key()) != 9 {
			return fmt.Errorf("read version vector entry %x: malformed", iter.Key())
		}
		o := crdt.Origin(binary.BigEndian.Uint64(iter.Key()[1:]))
		if o == l.head.included.own.Origin {
			l.head.included.own.Seq = uint64(seq)
			l.seq = max(l.seq, uint64(seq))
		} else if seq > 0 {
			others[o] = uint64(seq)
		}
	}
	l.head.included.others = others
	return iter.Error()
}

// readReplica reads the replication metadata.
func (l *loader) readReplica(db *pebble.DB) error {
	err := l.readVector(db)
	if err != nil {
		return err
	}
	if l.stash, err = readStash(db); err != nil {
		return err
	}
	if l.head.compacted, err = getVector(db, compactedKey); err != nil {
		return err
	}
	l.head.forgotten, err = getVector(db, forgottenVectorKey)
	return err
}

// getVector reads a saved vector, empty when there is none.
func getVector(db *pebble.DB, key []byte) (crdt.Vector, error) {
	b, err := getBytes(db, key)
	if err != nil || b == nil {
		return crdt.Vector{}, err
	}
	return crdt.DecodeVector(b)
}
