package store

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/term"
)

// batch is a group of requests that are committed together.
type batch struct {
	reqs    []*request
	changes []*change
	bytes   int
	disk    *pebble.Batch // nil while nothing goes to disk
	bulk    *bulk         // changes that are ingested as a table instead; may be nil
	logged  bool          // contains durable changes
	upTo    int64         // revision of the newest durable change
	reset   bool          // the retained history was dropped: watchers end
	view    *view

	term     term.ID // the term that starts with this batch, zero for none
	abandons bool    // earlier unconfirmed batches are not part of the history
	hidden   bool    // part of an incomplete snapshot: never visible
}

// committer evaluates writes in order. Its fields belong to the goroutine that
// runs it.
type committer struct {
	store *Store
	head  head

	node         crdt.NodeNumber
	rev          crdt.Revision // last issued
	seq          uint64        // last issued to a durable change
	memSeq       uint64        // last issued to a change kept in memory only
	clock        crdt.Clock
	issued       crdt.Revision // the highest ever issued
	reserved     ceiling
	uptimeBound  uptimeBound
	summary      logSummary
	now          time.Time                // when the current batch began
	wrongClock   error                    // why now is invalid, or nil
	request      *request                 // being evaluated
	unsaved      map[crdt.Origin]struct{} // version vector entries changed in the current batch
	leasesOnDisk map[string]struct{}      // keys of Leases whose holder, or tombstone, is on disk
	orphans      crdt.Vector              // see lease_holder.go

	bulks    int   // number of tables created
	inFlight *bulk // the last table, until it is ingested

	leads         bool             // this node has started a term since the store was opened
	copies        uint64           // number of the current [Copy]
	install       *snapshotInstall // nil unless a leader's snapshot is being installed
	maybeRestored bool             // the disk may have been restored, see Config.RunFile
	space         func() error     // checks for free space, once per batch
	leased        func() bool      // see [Leader]; checked once per batch
	events        eviction
	tombstones    tombstones
	garbage       []int64 // revisions to delete from the log
	settled       bool    // the history has been trimmed to the floor
	stale         bool    // tombstones or old history were dropped since the last view
	scratch       []byte
}

func newCommitter(s *Store, ld *loader, reserved ceiling, p uptimeBound) *committer {
	return &committer{
		store:        s,
		head:         ld.head,
		node:         s.cfg.Node,
		unsaved:      make(map[crdt.Origin]struct{}),
		leasesOnDisk: make(map[string]struct{}),
		orphans:      crdt.Vector{},
		tombstones:   ld.tombstones,
		rev:          crdt.Revision(ld.head.rev),
		seq:          reserved.seq,
		clock:        ld.clock,
		reserved:     reserved,
		uptimeBound:  p,
		summary:      ld.summary,
		events:       eviction{limit: s.cfg.EventBytes},
		settled:      true,
	}
}

// begin recovers the Leases on disk, reserves the first revisions and finishes an interrupted
// compaction.
func (c *committer) begin(leases []*crdt.Record, garbage []version) error {
	now := c.store.opened
	b := c.store.db.NewBatch()
	c.recoverHolders(b, leases, now)
	c.issued = c.rev
	c.raise(b, now, c.store.cfg.uptime())
	if !c.maybeRestored {
		c.writeRunID(b)
	}
	if err := errors.Join(b.Commit(pebble.Sync), b.Close()); err != nil {
		return fmt.Errorf("reserve revisions: %w", err)
	}
	c.collect(garbage)
	return c.sweep()
}

// release returns the unused part of the reservation. The committer must not be used afterwards.
func (c *committer) release() error {
	rev := c.rev
	if now := c.store.cfg.Now(); checkClock(now) == nil {
		rev = max(rev, crdt.RevisionAt(now, c.node)) // tells the next start when this run ended
	}
	b := c.store.db.NewBatch()
	c.must(b.Set(ceilingKey, encodeCeiling(ceiling{rev: rev, seq: c.seq}), nil))
	c.must(b.Delete(uptimeBoundKey, nil))
	if !c.maybeRestored {
		c.writeRunID(b)
	}
	if err := errors.Join(b.Commit(pebble.Sync), b.Close()); err != nil {
		return fmt.Errorf("release revisions: %w", err)
	}
	return nil
}

// run commits queued requests in batches until ctx ends or the log fails. It sends the batches to
// out in order.
func (c *committer) run(ctx context.Context, out chan<- *batch) error {
	defer c.failQueued()
	for {
		first, ok := c.next(ctx, out)
		if !ok {
			return nil
		}
		b := &batch{}
		c.readClock()
		c.space = sync.OnceValue(c.store.space.Check)
		c.leased = sync.OnceValue(func() bool { return c.store.leader == nil || c.store.leader.Leased() })
		c.evaluate(b, first)
		c.fill(b)
		if err := c.seal(b); err != nil {
			c.store.fail(err)
			b.answer(err)
			return err
		}
		changes := len(b.changes)
		c.store.feed(b.view)
		out <- b
		c.trim(trimBusy + 2*changes)
		c.purgeTombstones()
	}
}

// next waits for a request. While it waits, it compacts and removes old tombstones.
func (c *committer) next(ctx context.Context, out chan<- *batch) (*request, bool) {
	for {
		select {
		case <-ctx.Done():
			return nil, false
		case r := <-c.store.queue:
			return r, true
		default:
		}
		if c.trim(trimIdle) {
			continue
		}
		if c.purgeTombstones(); c.stale {
			c.sendUnsynced(&batch{view: c.freeze()}, out)
			continue
		}
		if err := c.sweep(); err != nil {
			c.store.cfg.Log.Warn("cannot remove compacted revisions", "err", err)
		}
		select {
		case <-ctx.Done():
			return nil, false
		case r := <-c.store.queue:
			return r, true
		case <-c.store.nudge:
		}
	}
}

// fill adds more requests to the batch until the batch is full, or until the queue is empty and the
// previous batch is on disk. Each batch costs one sync here and on every peer, whatever its size.
func (c *committer) fill(b *batch) {
	for b.bytes < c.store.cfg.BatchBytes && len(b.reqs) < c.store.cfg.QueueLength {
		select {
		case r := <-c.store.queue:
			c.evaluate(b, r)
			continue
		default:
		}
		select {
		case r := <-c.store.queue:
			c.evaluate(b, r)
		case <-c.store.idle:
			return
		}
	}
	<-c.store.idle
}

// sendUnsynced sends a batch that needs no sync to the publisher.
func (c *committer) sendUnsynced(b *batch, out chan<- *batch) {
	<-c.store.idle
	c.store.feed(b.view)
	out <- b
}

// failQueued fails the requests that are still queued when the committer ends.
func (c *committer) failQueued() {
	for {
		select {
		case r := <-c.store.queue:
			r.err = ErrClosed
			close(r.done)
		default:
			return
		}
	}
}

func (c *committer) evaluate(b *batch, r *request) {
	b.reqs = append(b.reqs, r)
	c.request = r
	if c.wrongClock != nil {
		r.err = c.wrongClock
		return
	}
	if r.do != nil {
		r.err = r.do(c, b)
		return
	}
	if c.store.following.Load() || !c.leased() {
		r.err = ErrFollower
		return
	}
	c.ensureTerm(b)
	r.res, r.err = c.txn(b, r)
}

// disk returns the part of the batch that goes to disk.
func (c *committer) disk(b *batch) *pebble.Batch {
	if b.disk == nil {
		b.disk = c.store.db.NewBatch()
	}
	return b.disk
}

// must panics on an error that an in-memory Pebble batch cannot return.
func (c *committer) must(err error) {
	if err != nil {
		panic(fmt.Sprintf("store: add to batch: %v", err))
	}
}

// freeze returns the current state as a view.
func (c *committer) freeze() *view {
	c.stale = false
	return c.head.freeze()
}

// seal freezes the batch's view and starts writing the batch to disk.
func (c *committer) seal(b *batch) error {
	if !c.store.following.Load() {
		c.evict(b)
	}
	if err := c.reserve(b); err != nil {
		return err
	}
	c.saveVector(b)
	c.dropEmptyBulk(b)
	c.limitHistory()
	b.view = c.freeze()
	if b.disk == nil && !b.logged {
		return nil
	}
	if b.logged {
		b.upTo = c.summary.rev
		c.must(c.disk(b).Set(summaryKey, encodeSummary(c.summary), nil))
	}
	if err := c.awaitBulk(); err != nil {
		return err
	}
	if b.bulk != nil {
		return c.finishBulk(b)
	}
	if err := c.store.db.ApplyNoSyncWait(b.disk, pebble.Sync); err != nil {
		return fmt.Errorf("write log: %w", err)
	}
	return nil
}
