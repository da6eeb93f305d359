package store

import (
	"fmt"

	"github.com/mootkube/moot/gossip/crdt"
)

// forgottenMarkerKey is the key of a marker record at the end of a tail's snapshot. It is not a change:
// it lists the sender's forgotten deletes, whose tombstones are gone. The receiver gets no
// tombstones for them either, so it must reject the same peers as the sender.
const forgottenMarkerKey = "/moot/local/forgotten"

// forgottenMarker returns the marker record for v's forgotten deletes.
func forgottenMarker(v *view) *crdt.Record {
	return &crdt.Record{
		Key:       []byte(forgottenMarkerKey),
		Value:     v.forgotten.Append(nil),
		Dot:       crdt.Dot{Origin: v.included.own.Origin, Seq: max(v.included.own.Seq, 1)},
		Timestamp: 1,
	}
}

// applyForgottenMarker adds a peer's forgotten deletes to this replica's. If this replica has not
// seen them, its history contains the deleted keys but not the deletes. It then compacts the
// history so that no peer continues from it.
func (c *committer) applyForgottenMarker(b *batch, marker *crdt.Record) error {
	v, err := crdt.DecodeVector(marker.Value)
	if err != nil {
		return fmt.Errorf("apply forgotten deletes: %w: %w", ErrRejected, err)
	}
	if v = durableOrigins(v); c.head.forgotten.Includes(v) {
		return nil
	}
	forgotten := c.head.forgotten.Clone()
	forgotten.Join(v)
	c.head.forgotten = forgotten
	c.must(c.disk(b).Set(forgottenVectorKey, forgotten.Append(nil), nil))
	if c.head.included.includes(v) {
		return nil
	}
	compacted := c.head.compacted.Clone()
	compacted.Join(v)
	c.head.compacted = compacted
	c.must(c.disk(b).Set(compactedKey, durableOrigins(compacted).Append(nil), nil))
	c.rev = c.rev.Next(c.now, c.node)
	c.head.rev, c.head.shared.last = int64(c.rev), int64(c.rev)
	c.setFloor(c.head.rev)
	c.must(c.disk(b).Set(floorKey, encodeNumber(c.head.floor), nil))
	return nil
}

// TombstoneVector returns the version vector of a deleted key's tombstone. It returns nil if the key
// exists or is unknown. Replicas that know the same deletes return the same vector. A tombstone
// stays until its revision is compacted, and longer while a peer may lack it.
func (s *Store) TombstoneVector(key []byte) crdt.Vector {
	it, ok := s.view.Load().items.Get(&item{key: key})
	if !ok {
		return nil
	}
	last := it.newest()
	if !last.deleted {
		return nil
	}
	r, err := s.record(last)
	if err != nil {
		return nil // removed meanwhile, or damaged, which the next write of the key reports
	}
	return r.Seen()
}
