package store

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/mootkube/moot/gossip/crdt"
)

// Apply merges a peer's changes in the order in which the peer sent them. Readers see them
// atomically. Each record that changes something gets the next local revision. The replica then
// adds upTo, which may be nil, to its version vector; see [Frame.Vector]. Apply returns once the
// changes are durable and visible.
//
// It fails with [ErrRejected] for a record that no peer may send. It fails with [crdt.ErrDrift] if
// a timestamp is more than Config.MaxDrift ahead of both the local clock and the newest change that
// the store had when it was opened. The version vector does not advance in either case.
func (s *Store) Apply(ctx context.Context, records []*crdt.Record, upTo crdt.Vector) error {
	return s.apply(ctx, records, upTo, 0)
}

// ApplyStale is [Store.Apply] for the changes of a deposed leader that did not reach this replica's
// history. No client was told that the changes of the origin "of" succeeded, so they lose entirely
// if their key has changed here since. The same applies to memory-only changes. Other changes that
// the leader had merged were acknowledged elsewhere and merge normally.
func (s *Store) ApplyStale(ctx context.Context, records []*crdt.Record, upTo crdt.Vector, of crdt.Origin) error {
	return s.apply(ctx, records, upTo, of)
}

func (s *Store) apply(ctx context.Context, records []*crdt.Record, upTo crdt.Vector, stale crdt.Origin) error {
	now := s.atLeast(s.cfg.Now())
	for _, r := range records {
		if err := s.checkRecord(r, now); err != nil {
			return err
		}
	}
	for o, seq := range upTo {
		if o == 0 || int64(seq) <= 0 {
			return fmt.Errorf("apply vector: %w: origin %s has sequence %d", ErrRejected, o, seq)
		}
	}
	return s.submit(ctx, &request{
		durable: len(s.logged.Load().shared.terms) > 0, // on a leader, do not wait for the followers
		do:      s.ifWritable(func(c *committer, b *batch) error { return c.applyAll(b, records, upTo, stale) }),
	})
}

// checkRecord rejects records that no peer may send.
func (s *Store) checkRecord(r *crdt.Record, now time.Time) error {
	if err := r.Valid(); err != nil {
		return fmt.Errorf("apply: %w: %w", ErrRejected, err)
	}
	cls := classOf(r.Key)
	switch {
	case string(r.Key) == forgottenMarkerKey:
		return nil
	case !cls.replicated:
		return fmt.Errorf("apply key %q: %w: keys of this class are not replicated", r.Key, ErrRejected)
	case cls.durable == isVolatile(r.Dot.Origin):
		return fmt.Errorf("apply key %q: %w: origin %s does not match the key's class", r.Key, ErrRejected, r.Dot.Origin)
	case len(r.Key) > crdt.MaxKeyBytes || len(r.Value) > crdt.MaxValueBytes || len(r.Meta) > crdt.MaxMetaBytes:
		return fmt.Errorf("apply key %q: %w: it is too large", r.Key, ErrRejected)
	case int64(r.Dot.Seq) <= 0:
		return fmt.Errorf("apply key %q: %w: sequence %d is out of range", r.Key, ErrRejected, r.Dot.Seq)
	}
	if _, err := (crdt.Clock{}).Observe(now, r.Latest(), s.cfg.MaxDrift); err != nil {
		return fmt.Errorf("apply key %q of origin %s: %w", r.Key, r.Dot.Origin, err)
	}
	return nil
}

// applyAll merges a peer's records into the batch.
func (c *committer) applyAll(b *batch, records []*crdt.Record, upTo crdt.Vector, stale crdt.Origin) error {
	if err := c.checkApply(b, records, upTo); err != nil {
		return err
	}
	c.beginBulk(b, records)
	var lost []crdt.Conflict
	for _, r := range records {
		conflicts, err := c.applyOne(b, r, stale)
		if err != nil {
			return err
		}
		lost = append(lost, conflicts...)
	}
	c.include(upTo)
	c.updateBeyond(records)
	c.recordConflicts(b, lost)
	c.request.needsPeer = false // peers detect the same conflicts themselves
	return nil
}

// checkApply checks for free space, and switches to a new origin if a peer knows changes of the
// current origin that this store never made.
func (c *committer) checkApply(b *batch, records []*crdt.Record, upTo crdt.Vector) error {
	var durable bool
	own := c.head.included.own.Origin
	ahead := upTo[own]
	for _, r := range records {
		if string(r.Key) == forgottenMarkerKey {
			continue
		}
		durable = durable || classOf(r.Key).durable
		if r.Dot.Origin == own {
			ahead = max(ahead, r.Dot.Seq)
		}
	}
	if ahead > c.seq {
		// The data directory was restored or copied.
		c.renewOrigins(b)
		c.store.cfg.Log.Error("a peer has changes that this node never made: its data was rolled back or copied; continuing with a new origin",
			"old", own, "known", ahead, "made", c.seq, "new", c.head.included.own.Origin)
	}
	if durable {
		return c.space()
	}
	return nil
}

// applyOne merges one record.
func (c *committer) applyOne(b *batch, incoming *crdt.Record, stale crdt.Origin) ([]crdt.Conflict, error) {
	if string(incoming.Key) == forgottenMarkerKey {
		return nil, c.applyForgottenMarker(b, incoming)
	}
	if c.head.included.covers(incoming.Dot) && (!incoming.Joined() || c.head.included.includes(incoming.Seen())) {
		return nil, nil
	}
	unacknowledged := stale != 0 && (incoming.Dot.Origin == stale || isVolatile(incoming.Dot.Origin))
	alive, last := c.head.get(incoming.Key)
	var stored *crdt.Record
	var conflicts []crdt.Conflict
	next := incoming
	switch {
	case last == nil:
		stored = c.withForgottenDeletes(nil, incoming)
	case incoming.Dot == last.dot && !incoming.Joined() && !last.joined:
		return nil, nil // a duplicate that the version vector does not cover yet
	case last.joined || !incoming.Covers(last.dot) || otherIncarnation(alive, incoming):
		stored = c.withForgottenDeletes(c.storedRecord(incoming.Key, last), incoming)
	}
	if stored != nil {
		merged, outcome, lost, err := crdt.Merge(stored, incoming)
		if err != nil {
			return nil, fmt.Errorf("apply: %w: %w", ErrRejected, err)
		}
		if outcome == crdt.Kept {
			return nil, nil
		}
		if unacknowledged && last != nil && outcome == crdt.Merged && !crdt.SameContent(stored, merged) {
			return []crdt.Conflict{crdt.Overruled(stored, incoming)}, nil
		}
		if len(c.head.shared.terms) > 0 && alive != nil && crdt.SameContent(stored, merged) && leaseOf(stored, incoming) == stored {
			// The content is unchanged, so the object keeps its revision and a client that has read
			// it can still update it. Without a shared history, members of an older version must
			// learn of every merge.
			return lost, nil
		}
		next, conflicts = merged, lost
	}
	c.appendMerged(b, incoming, next, alive, stored)
	return conflicts, nil
}

// otherIncarnation reports whether the incoming record may contain a different incarnation of the
// object than alive does. alive is nil if the key does not exist.
func otherIncarnation(alive *version, incoming *crdt.Record) bool {
	return len(incoming.Meta) > 0 && (incoming.Joined() || !incoming.Deleted && (alive == nil || incoming.UID == "" || alive.uid != hashUID(incoming.UID)))
}

// withForgottenDeletes returns the stored record (nil for none) plus the forgotten deletes that the
// incoming record reveals. If the version vector covers the creation of an incarnation and the
// stored record does not, that incarnation was deleted and must not come back.
func (c *committer) withForgottenDeletes(stored, incoming *crdt.Record) *crdt.Record {
	forgotten := slices.ContainsFunc(incoming.Creates(), func(created crdt.Dot) bool {
		return c.head.included.covers(created) && (stored == nil || !stored.Covers(created))
	})
	if !forgotten {
		return stored
	}
	included := crdt.Vector{}
	for o, seq := range incoming.Seen() {
		if n := min(seq, c.head.included.upTo(o)); n > 0 {
			included[o] = n
		}
	}
	return crdt.Recall(stored, incoming, included)
}

// appendMerged appends next, the result of merging the incoming record. alive is the existing
// version, or nil. stored is the record of the newest version, if it has been read.
func (c *committer) appendMerged(b *batch, incoming, next *crdt.Record, alive *version, stored *crdt.Record) {
	cls := classOf(incoming.Key)
	r := *next // do not modify the caller's records
	from := incoming
	if stored != nil && next != incoming {
		from = leaseOf(stored, incoming)
	}
	if r.Lease, r.Deadline = from.Lease, 0; from.Deadline > 0 {
		r.Deadline = max(1, from.Deadline+r.Timestamp.Time().Sub(from.Timestamp.Time()).Milliseconds())
	}
	c.clock.High = max(c.clock.High, r.Latest())
	if alive != nil && !r.Deleted && alive.uid != hashUID(r.UID) {
		// A different object replaces this one: watchers first see the old one deleted.
		if stored == nil {
			stored = c.storedRecord(incoming.Key, alive)
		}
		c.append(b, crdt.Delete(stored, incoming.Key, r.Dot, r.Timestamp), cls, alive, r.Timestamp)
		alive = nil
	}
	if r.Deleted {
		r.Lease, r.Deadline = 0, 0
	} else if r.Lease != 0 {
		c.adoptLease(b, &r, cls)
	}
	c.append(b, &r, cls, alive, r.CreatedAt())
}

// leaseOf returns which of two merged records determines the lease: the newer one.
func leaseOf(stored, incoming *crdt.Record) *crdt.Record {
	if incoming.Deleted || !stored.Deleted && stored.Timestamp > incoming.Timestamp {
		return stored
	}
	return incoming
}
