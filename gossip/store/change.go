package store

import (
	"bytes"

	"github.com/mootkube/moot/gossip/crdt"
)

// tick returns the dot and timestamp of a new local change.
func (c *committer) tick(b *batch, cls class) (crdt.Dot, crdt.Timestamp) {
	var timestamp crdt.Timestamp
	c.clock, timestamp = c.clock.Tick(c.now)
	if cls.durable {
		if c.maybeRestored && cls.replicated {
			c.renewDurableOrigin(b)
		}
		// After a restore, peers may have sent back our own lost changes. Skip their sequence
		// numbers.
		c.seq = max(c.seq, c.head.included.own.Seq) + 1
		return crdt.Dot{Origin: c.head.included.own.Origin, Seq: c.seq}, timestamp
	}
	c.memSeq++
	return crdt.Dot{Origin: c.head.included.memory.Origin, Seq: c.memSeq}, timestamp
}

// put appends a local put. last is the key's newest version, or nil. stored is its record, which
// only replicated keys need.
func (c *committer) put(b *batch, op *Op, last *version, stored *crdt.Record, ch crdt.Change) {
	cls := classOf(op.Key)
	dot, timestamp := c.tick(b, cls)
	var r *crdt.Record
	if cls.replicated {
		r = crdt.Put(stored, op.Key, op.Value, dot, timestamp, ch)
	} else {
		r = &crdt.Record{Key: op.Key, Value: op.Value, Dot: dot, Timestamp: timestamp}
	}
	r.Lease = op.Lease
	c.write(b, r, cls, last)
}

// delete appends the delete of an existing key. last is the key's newest version. stored is its
// record, or nil if it has not been read yet.
func (c *committer) delete(b *batch, key []byte, last *version, stored *crdt.Record) {
	cls := classOf(key)
	dot, timestamp := c.tick(b, cls)
	r := &crdt.Record{Key: key, Deleted: true, Dot: dot, Timestamp: timestamp}
	if cls.replicated {
		if stored == nil {
			stored = c.storedRecord(key, last)
		}
		r = crdt.Delete(stored, key, dot, timestamp)
	}
	c.write(b, r, cls, last)
}

// write appends a local change.
func (c *committer) write(b *batch, r *crdt.Record, cls class, last *version) {
	c.clock.High = max(c.clock.High, r.Timestamp)
	if last != nil && last.deleted {
		last = nil
	}
	if r.Lease != 0 {
		c.lease(b, r, cls)
	}
	createdAt := r.Timestamp
	if last != nil && !r.Deleted && last.uid == hashUID(r.UID) {
		createdAt = last.createdAt
	}
	onDisk := c.append(b, r, cls, last, createdAt)
	c.includeOwn(r.Dot, cls)
	if cls.replicated && onDisk {
		c.request.needsPeer = true
	}
}

// append gives a change the next revision and adds it to the batch, the index and, depending on its
// class, the disk. replaced is the previous version, or nil. createdAt is the creation time of the
// object's incarnation. It reports whether the change goes to disk.
func (c *committer) append(b *batch, r *crdt.Record, cls class, replaced *version, createdAt crdt.Timestamp) (onDisk bool) {
	c.rev = c.rev.Next(c.now, c.node)
	r.Mod, r.Create, r.Version = c.rev, 0, 0
	if !r.Deleted {
		r.Create, r.Version = r.Mod, 1
		if replaced != nil {
			r.Create, r.Version = crdt.Revision(replaced.create), replaced.version+1
		}
	}
	c.head.shared.last = int64(c.rev)
	return c.place(b, r, cls, replaced, createdAt)
}

// place is append for a change that already has its revision.
func (c *committer) place(b *batch, r *crdt.Record, cls class, replaced *version, createdAt crdt.Timestamp) (onDisk bool) {
	if replaced != nil && replaced.lease != 0 && replaced.lease != r.Lease {
		c.store.lessor.detach(replaced.lease, r.Key)
	}
	if cls.durable {
		c.scratch = crdt.AppendRecord(c.scratch[:0], r)
		c.summary.rev = max(c.summary.rev, int64(r.Mod)) // an installed snapshot may have lower revisions
		c.summary.records++
		b.logged = true
		if b.bulk != nil {
			b.bulk.add(int64(r.Mod), c.scratch)
		} else {
			c.must(c.disk(b).Set(numberKey(logPrefix, int64(r.Mod)), c.scratch, nil))
		}
		c.store.recent.add(r)
		onDisk = true
	} else {
		detach(r)
		onDisk = cls.persistsHolder && c.persistHolder(b, r, replaced)
	}
	v := newVersion(r, cls, createdAt)
	v.silent = r.Deleted && replaced == nil
	if !v.silent {
		b.changes = append(b.changes, &change{rec: r, prev: replaced})
	}
	b.bytes += len(r.Key) + len(r.Value)
	key := c.head.add(r.Key, v)
	if r.Deleted && cls.replicated {
		c.tombstones.add(tombstone{rev: v.rev, key: key}, cls)
	}
	if cls.evicted {
		c.events.noteChange(&v, replaced, key)
	}
	return onDisk
}

// detach copies a long-lived record's bytes, so that it does not keep the whole network message in
// memory.
func detach(r *crdt.Record) {
	r.Key, r.Value, r.Meta = bytes.Clone(r.Key), bytes.Clone(r.Value), bytes.Clone(r.Meta)
}
