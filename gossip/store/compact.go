package store

import (
	"context"
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"

	"github.com/mootkube/moot/gossip/crdt"
)

// The number of history entries trimmed at a time: after each batch, and while idle.
const (
	trimBusy = 256
	trimIdle = 2048
)

// sweepBatch is the number of revisions removed from disk in one batch.
const sweepBatch = 4096

// Compact discards the history before rev. Earlier reads and watches get [ErrCompacted] from now
// on, and old versions are removed in the background. It fails with [ErrCompacted] if rev is
// already compacted, and with [ErrFutureRevision] if rev does not exist yet.
func (s *Store) Compact(ctx context.Context, rev int64) error {
	if s.forwards(nil) {
		return s.leader.Compact(ctx, rev)
	}
	return s.compactHere(ctx, rev)
}

func (s *Store) compactHere(ctx context.Context, rev int64) error {
	return s.submit(ctx, &request{do: func(c *committer, _ *batch) error {
		switch {
		case rev <= c.head.floor:
			return ErrCompacted
		case rev > c.head.rev:
			return ErrFutureRevision
		}
		c.setFloor(rev)
		return nil
	}})
}

func (c *committer) setFloor(rev int64) {
	c.head.floor = rev
	c.settled = false
}

// limitHistory raises the floor when the retained history exceeds a limit. It frees an eighth of
// each limit, so that this does not happen on every write.
func (c *committer) limitHistory() {
	h, cfg := &c.head, &c.store.cfg
	if len(h.history) <= cfg.HistoryEntries && h.historyBytes <= cfg.HistoryBytes && h.historyMemory <= cfg.HistoryMemory {
		return
	}
	rest := head{historyBytes: h.historyBytes, historyMemory: h.historyMemory}
	n := 0
	for n < len(h.history)-1 &&
		(len(h.history)-n > cfg.HistoryEntries-cfg.HistoryEntries/8 ||
			rest.historyBytes > cfg.HistoryBytes-cfg.HistoryBytes/8 ||
			rest.historyMemory > cfg.HistoryMemory-cfg.HistoryMemory/8) {
		rest.account(h.history[n], -1)
		n++
	}
	if rev := h.history[n].rev; rev > h.floor {
		c.setFloor(rev)
	}
}

// trim removes up to limit changes before the floor from the history. It reports whether it made
// progress; running reads can block it.
func (c *committer) trim(limit int) bool {
	if c.settled {
		return false
	}
	// Stay below the floor that readers see, which may still belong to the history before a
	// snapshot.
	floor := min(c.store.view.Load().floor, c.head.floor)
	force := int64(0)
	h, cfg := &c.head, &c.store.cfg
	if len(h.history) > 2*cfg.HistoryEntries || h.historyBytes > 2*cfg.HistoryBytes || h.historyMemory > 2*cfg.HistoryMemory {
		force = floor
	}
	before := len(c.head.history)
	to := min(floor, c.store.pins.trim(floor, force)) // pins may be further ahead, from before a snapshot
	compacted := c.head.compacted.Clone()
	garbage, done := c.head.trim(to, limit, func(v *version) { c.markCompacted(compacted, v) })
	c.head.compacted = compacted
	c.collect(garbage)
	c.settled = done && to == c.head.floor
	c.stale = c.stale || c.settled // a new view frees the old one's memory
	return c.settled || len(c.head.history) < before
}

// markCompacted adds v to the vector of changes that have left the retained history.
func (c *committer) markCompacted(compacted crdt.Vector, v *version) {
	c.markDotCompacted(compacted, v.dot)
	if !v.joined {
		return
	}
	if r, err := c.store.record(v); err == nil {
		for o, seq := range r.Seen() {
			c.markDotCompacted(compacted, crdt.Dot{Origin: o, Seq: seq})
		}
	} else {
		compacted.Join(c.head.included.vector()) // covering too much is safe
	}
}

// collect queues the durable versions for deletion from disk.
func (c *committer) collect(garbage []version) {
	for i := range garbage {
		if garbage[i].rec == nil {
			c.garbage = append(c.garbage, garbage[i].rev)
		}
	}
	if len(c.garbage) >= sweepBatch {
		if err := c.sweep(); err != nil {
			c.store.cfg.Log.Warn("cannot remove compacted revisions", "err", err)
		}
	}
}

// sweep deletes the queued versions from disk, atomically with saving the floor. It does not sync:
// losing both in a crash is harmless.
func (c *committer) sweep() error {
	for len(c.garbage) > 0 {
		if !c.store.space.Spare() {
			return nil
		}
		n := min(len(c.garbage), sweepBatch)
		if err := c.sweepSome(c.garbage[:n]); err != nil {
			return err
		}
		c.garbage = c.garbage[n:]
	}
	c.garbage = nil
	return nil
}

func (c *committer) sweepSome(revs []int64) (err error) {
	b := c.store.db.NewBatch()
	defer func() { err = errors.Join(err, b.Close()) }()
	c.must(b.Set(floorKey, encodeNumber(c.head.floor), nil))
	c.must(b.Set(compactedKey, durableOrigins(c.head.compacted).Append(nil), nil))
	c.must(b.Set(forgottenVectorKey, c.head.forgotten.Append(nil), nil))
	c.must(b.Set(lastForgottenKey, encodeNumber(c.head.lastForgotten), nil))
	left := c.summary
	left.records -= int64(len(revs))
	c.must(b.Set(summaryKey, encodeSummary(left), nil))
	for _, rev := range revs {
		c.must(b.Delete(numberKey(logPrefix, rev), nil))
	}
	if err := c.awaitBulk(); err != nil {
		return err
	}
	if err := b.Commit(pebble.NoSync); err != nil {
		return fmt.Errorf("remove compacted revisions: %w", err)
	}
	c.summary = left
	return nil
}
