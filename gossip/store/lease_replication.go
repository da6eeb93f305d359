package store

import (
	"context"
	"fmt"
	"strconv"
	"time"

	"github.com/mootkube/moot/gossip/crdt"
)

// leaseKeyPrefix is the prefix of the keys that replicate etcd leases. Granting or renewing a lease
// writes a key below it, attached to that lease.
//
// A lease expires on every node that has one of its keys, so it also expires when the granting node
// is gone. Each change of a key carries its lease's remaining time.
const leaseKeyPrefix = "/moot/leases/"

// announceLease tells peers that a lease has been granted or renewed.
func (s *Store) announceLease(ctx context.Context, id, ttl int64) error {
	key := fmt.Appendf(nil, "%s%016x", leaseKeyPrefix, uint64(id))
	return s.submitWrite(ctx, func(c *committer, b *batch) error {
		if !s.lessor.alive(id) {
			return nil
		}
		op := &Op{Kind: OpPut, Key: key, Value: strconv.AppendInt(nil, ttl, 10), Lease: id}
		_, last := c.head.get(key)
		c.put(b, op, last, c.storedRecord(key, last), crdt.Change{})
		return nil
	})
}

// adoptLease attaches a peer's put to its lease. The lease is created or extended with the time
// that remained when the put was made, regardless of clock differences.
func (c *committer) adoptLease(b *batch, r *crdt.Record, cls class) {
	if r.Deadline == 0 {
		return
	}
	ls := c.store.lessor
	left := min(time.UnixMilli(r.Deadline).Sub(r.Timestamp.Time()), maxLeaseTTL*time.Second)
	left = max(left, time.Second)
	ls.mu.Lock()
	l := ls.leases[r.Lease]
	if l == nil {
		l = ls.insert(r.Lease, int64((left+time.Second-1)/time.Second))
		l.adopted = true
	}
	if until := ls.now().Add(left + ls.late); (l.adopted || c.store.following.Load()) && until.After(l.deadline) {
		l.deadline = until
	}
	l.keys[string(r.Key)] = struct{}{}
	store := cls.durable && !l.stored
	l.stored = l.stored || store
	ls.mu.Unlock()
	ls.signal()
	if store {
		c.must(c.disk(b).Set(numberKey(leasePrefix, l.ID), encodeNumber(-l.TTL), nil))
	}
}
