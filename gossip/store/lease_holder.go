package store

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/store/disk"
)

// Kubernetes Leases are renewed every few seconds, and renewals should not reach the disk. But the
// holder of a Lease must survive a restart of all daemons; otherwise another client could take the
// lock while the holder still runs. So every change of a Lease other than a renewal is also written
// to disk, replacing the key's previous record. A start loads these records, and peers send
// anything newer.
//
// A delete is stored in the same way until its tombstone is removed. A replica that was down for so
// long that peers may have forgotten a delete discards its Leases.
//
// The loaded records have dots of a memory-only origin that ended with the previous run. Peers that
// kept running have that origin in their version vectors and send its other changes. If all members
// were down, nobody has all changes of that origin, so no version vector can cover it. Its changes
// are then orphans. They are left out of the vectors that a peer must include.

func holderKey(key []byte) []byte { return append([]byte{holderPrefix}, key...) }

// persistHolder writes a change of a Lease to disk unless it only renews the previous version
// (before, which may be nil). It reports whether it wrote the change.
func (c *committer) persistHolder(b *batch, r *crdt.Record, before *version) bool {
	key := string(r.Key)
	_, persisted := c.leasesOnDisk[key]
	current := leaseWithoutRenewal(r.Value)
	isLease := r.Lease == 0 && current != nil
	if !persisted && !isLease || persisted && isLease && before != nil && reflect.DeepEqual(leaseWithoutRenewal(before.rec.Value), current) {
		return false // not a Lease, or only a renewal
	}
	if !isLease && !r.Deleted || c.space() != nil {
		// On a full disk the lock matters more than its copy, and no copy is better than a stale
		// one. The next renewal tries again.
		if persisted {
			c.must(c.disk(b).Delete(holderKey(r.Key), nil))
			delete(c.leasesOnDisk, key)
		}
		return false
	}
	c.must(c.disk(b).Set(holderKey(r.Key), crdt.AppendRecord(nil, r), nil))
	c.leasesOnDisk[key] = struct{}{}
	return true
}

// leaseObject is a Lease of coordination.k8s.io/v1 as the API server stores it.
type leaseObject struct {
	Kind     string         `json:"kind"`
	Metadata map[string]any `json:"metadata"`
	Spec     map[string]any `json:"spec"`
}

// leaseWithoutRenewal decodes a Lease and drops the fields that a renewal changes. It returns nil
// if the value is not a Lease in JSON.
func leaseWithoutRenewal(value []byte) *leaseObject {
	var l leaseObject
	if err := json.Unmarshal(value, &l); err != nil || l.Kind != "Lease" {
		return nil
	}
	delete(l.Metadata, "managedFields")
	delete(l.Spec, "renewTime")
	return &l
}

// dropHolders deletes the Lease records of removed keys from disk.
func (c *committer) dropHolders(keys [][]byte) {
	var b *pebble.Batch
	for _, key := range keys {
		if _, ok := c.leasesOnDisk[string(key)]; !ok {
			continue
		}
		delete(c.leasesOnDisk, string(key))
		if b == nil {
			b = c.store.db.NewBatch()
		}
		c.must(b.Delete(holderKey(key), nil))
	}
	if b == nil {
		return
	}
	// No sync is needed: a crash only leaves tombstones behind.
	if err := errors.Join(b.Commit(pebble.NoSync), b.Close()); err != nil {
		c.store.cfg.Log.Warn("cannot remove deleted Leases from disk", "err", disk.OneLine(err.Error()))
	}
}

// readHolders reads the Lease records from disk. It skips unreadable ones: the holder renews the
// Lease, or another client takes it.
func (s *Store) readHolders() (records []*crdt.Record, err error) {
	iter, err := s.db.NewIter(&pebble.IterOptions{LowerBound: []byte{holderPrefix}, UpperBound: []byte{holderPrefix + 1}})
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, iter.Close()) }()
	for ok := iter.First(); ok; ok = iter.Next() {
		r, err := crdt.DecodeRecord(bytes.Clone(iter.Value()))
		if err == nil && (!bytes.Equal(iter.Key()[1:], r.Key) || !classOf(r.Key).persistsHolder) {
			err = fmt.Errorf("it contains the key %q", r.Key)
		}
		if err != nil {
			s.cfg.Log.Warn("cannot read a Lease from disk", "key", string(iter.Key()[1:]), "err", err)
			continue
		}
		records = append(records, r)
	}
	return records, iter.Error()
}

// recoverHolders adds the Lease records from disk to this run's history as memory-only changes.
// Records that are too old to come back are deleted through b.
func (c *committer) recoverHolders(b *pebble.Batch, records []*crdt.Record, now time.Time) {
	keep := c.store.cfg.TombstoneKeep
	if last := c.reserved.ranUntil(c.store.cfg.RevisionReserve); len(records) > 0 && now.Sub(last) >= keep {
		c.store.cfg.Log.Warn("discarding stored Leases after a long downtime", "leases", len(records), "last run", last)
		c.must(b.DeleteRange([]byte{holderPrefix}, []byte{holderPrefix + 1}, nil))
		return
	}
	for _, r := range records {
		if r.Deleted && now.Sub(r.Mod.Time()) >= keep {
			c.must(b.Delete(holderKey(r.Key), nil))
			continue
		}
		c.noteOrphans(r)
		c.rev = c.rev.Next(now, c.node)
		c.clock.High = max(c.clock.High, r.Latest())
		r.Mod, r.Create, r.Version = c.rev, 0, 0
		if !r.Deleted {
			r.Create, r.Version = c.rev, 1
		}
		v := newVersion(r, classOf(r.Key), r.CreatedAt())
		v.silent = r.Deleted
		key := c.head.add(r.Key, v)
		if r.Deleted {
			c.tombstones.recovered = append(c.tombstones.recovered, tombstone{rev: v.rev, key: key})
		}
		c.leasesOnDisk[string(key)] = struct{}{}
	}
}

// noteOrphans registers the memory-only origins of a record from disk. They ended with the previous
// run.
func (c *committer) noteOrphans(r *crdt.Record) {
	for o := range r.Seen() {
		if isVolatile(o) {
			c.orphans[o] = 0
		}
	}
}

// markDotCompacted adds d to the vector of compacted changes. For an orphan it only records the
// sequence number, in case a peer's version vector covers it later.
func (c *committer) markDotCompacted(compacted crdt.Vector, d crdt.Dot) {
	seq, orphan := c.orphans[d.Origin]
	if !orphan || c.head.included.covers(d) {
		compacted.Note(d)
		return
	}
	c.orphans[d.Origin] = max(seq, d.Seq)
}

// adoptOrphans moves orphans that the version vector now covers into the vector of compacted
// changes.
func (c *committer) adoptOrphans(dots []crdt.Dot) {
	var compacted crdt.Vector
	for _, d := range dots {
		seq, ok := c.orphans[d.Origin]
		if !ok || seq > d.Seq {
			continue
		}
		delete(c.orphans, d.Origin)
		if seq == 0 {
			continue
		}
		if compacted == nil {
			compacted = c.head.compacted.Clone()
		}
		compacted.Note(crdt.Dot{Origin: d.Origin, Seq: seq})
	}
	if compacted != nil {
		c.head.compacted = compacted
	}
}

// orphans returns the Leases that have left the retained history and that the version vector may
// not cover. A peer has no other way to learn of them.
func (v *view) orphans() (all []*version) {
	var from int64
	if len(v.history) > 0 {
		from = v.history[0].rev
	}
	v.items.AscendRange(&item{key: []byte(locksFrom)}, &item{key: []byte(locksEnd)}, func(it *item) bool {
		n := it.newest()
		if classOf(it.key).persistsHolder && (from == 0 || n.rev < from) && (n.joined || !v.included.covers(n.dot)) {
			all = append(all, n)
		}
		return true
	})
	return all
}
