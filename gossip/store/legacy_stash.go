package store

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"

	"github.com/mootkube/moot/gossip/crdt"
)

// This file reads data left by versions without a shared history. Such a version emptied a replica
// that had been offline for too long, refilled it from a peer, and stashed the changes that only
// this replica had. If it stopped before the refill was complete, the stash is still on disk. It is
// merged back when the store opens.

// stash holds the stashed records and two version vectors.
type stash struct {
	covered  crdt.Vector // the peer's version vector
	included crdt.Vector
	records  []*crdt.Record
}

// readStash returns the stash, or nil if there is none.
func readStash(db *pebble.DB) (_ *stash, err error) {
	b, err := getBytes(db, stashVectorsKey)
	if err != nil || b == nil {
		return nil, err
	}
	n, size := binary.Uvarint(b)
	if size <= 0 || n > uint64(len(b)-size) {
		return nil, errors.New("read stashed changes: malformed")
	}
	b = b[size:]
	a := &stash{}
	if a.covered, err = crdt.DecodeVector(b[:n]); err != nil {
		return nil, fmt.Errorf("read stashed changes: %w", err)
	}
	if a.included, err = crdt.DecodeVector(b[n:]); err != nil {
		return nil, fmt.Errorf("read stashed changes: %w", err)
	}
	iter, err := db.NewIter(&pebble.IterOptions{LowerBound: []byte{stashPrefix}, UpperBound: []byte{stashPrefix + 1}})
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, iter.Close()) }()
	for ok := iter.First(); ok; ok = iter.Next() {
		r, err := crdt.DecodeRecord(bytes.Clone(iter.Value()))
		if err != nil {
			return nil, fmt.Errorf("read stashed changes: %w", err)
		}
		a.records = append(a.records, r)
	}
	return a, iter.Error()
}

// mergeStash merges the stashed records into the store. It restores the version vector's entry for
// each origin whose changes are all present again.
func (c *committer) mergeStash(b *batch, a *stash) error {
	c.ensureTerm(b)
	var lost []crdt.Conflict
	for _, r := range a.records {
		c.noteOrphans(r)
		conflicts, err := c.applyOne(b, r, 0)
		if err != nil {
			return err
		}
		lost = append(lost, conflicts...)
	}
	included := crdt.Vector{}
	for origin, seq := range a.included {
		if c.head.included.upTo(origin) >= min(seq, a.covered[origin]) {
			included[origin] = seq
		}
	}
	c.include(included)
	c.updateBeyond(a.records)
	c.recordConflicts(b, lost)
	c.must(c.disk(b).Delete(stashVectorsKey, nil))
	c.must(c.disk(b).DeleteRange([]byte{stashPrefix}, []byte{stashPrefix + 1}, nil))
	return nil
}
