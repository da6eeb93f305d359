package store

import (
	"context"
	"errors"
	"fmt"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/term"
)

// Errors of a replica that is part of a term.
var (
	// ErrFollower: this replica copies its leader's history and takes no writes.
	ErrFollower = errors.New("this replica is a follower; only the leader accepts writes")
	// ErrUnknownOutcome: the leader changed before the write was confirmed. It may be
	// in the history or not.
	ErrUnknownOutcome = errors.New("the leader has changed: the write may or may not have been applied")
	// ErrNoLeader: there is currently no leader, so nothing was done.
	ErrNoLeader = errors.New("there is currently no leader")
	// ErrIncomplete: the replica needs a full snapshot, not only the keys that changed since the
	// histories diverged.
	ErrIncomplete = errors.New("a full snapshot is needed")
	// ErrDiverged: the history is not a continuation of this replica's.
	ErrDiverged = errors.New("the histories have diverged")
)

// Lead starts a term that this node leads. From now on the store accepts writes and gives them
// revisions higher than after. It returns the term's first revision once that is on disk.
func (s *Store) Lead(ctx context.Context, id term.ID, after int64) (int64, error) {
	var first int64
	err := s.submit(ctx, &request{durable: true, do: func(c *committer, b *batch) error {
		if last := c.head.shared.terms.Last(); id.Compare(last) <= 0 {
			return fmt.Errorf("lead term %s: %w: this replica has already seen term %s", id, ErrDiverged, last)
		}
		c.lead(b, id, after)
		first = c.head.rev
		return nil
	}})
	if err != nil { // the request may still be running, so do not read first
		return 0, err
	}
	return first, nil
}

// ensureTerm starts a new term when this node is about to change a shared history that it does not
// lead, for example when a backup is restored into a stopped node's directory. Other members may
// have continued the last term differently.
func (c *committer) ensureTerm(b *batch) {
	if c.leads || len(c.head.shared.terms) == 0 {
		return
	}
	id := c.store.Promised().After(c.node)
	c.promise(b, id)
	c.lead(b, id, 0)
	b.term = term.ID{} // needs no confirmation
}

func (c *committer) lead(b *batch, id term.ID, after int64) {
	h := &c.head
	c.leads = true
	if c.install != nil {
		c.install.abort(c, b)
	}
	c.copies++ // invalidates the last Copy
	c.rev = max(c.rev, crdt.Revision(after)).Next(c.now, c.node)
	terms := h.shared.terms.UpTo(h.shared.last)
	start := term.Start{ID: id, First: int64(c.rev), Previous: h.shared.last, Forgot: !h.shared.memory}
	if start.Forgot {
		h.boot = start.First
	}
	if b.reset { // a partly installed snapshot has no retained history
		h.floor = start.First
		c.must(c.disk(b).Set(floorKey, encodeNumber(h.floor), nil))
	}
	h.rev = start.First
	h.shared = sharedPosition{terms: terms.Open(start), last: h.rev, memory: true}
	c.must(c.disk(b).Set(sharedKey, h.shared.encode(), nil))
	c.store.following.Store(false)
	b.term = id
}

// Copy appends a leader's history to this replica. It becomes invalid when the next Copy starts.
type Copy struct {
	store  *Store
	number uint64
}

// Follow makes this replica copy a leader's history from start on. The store rejects local writes
// from now on. Follow fails with [ErrDiverged] if the replica has changed since start was computed.
func (s *Store) Follow(ctx context.Context, id term.ID, start Start) (*Copy, error) {
	var number uint64
	err := s.submit(ctx, &request{durable: true, do: func(c *committer, b *batch) error {
		h := &c.head
		if !start.Snapshot && (h.shared.last != start.From || !h.shared.memory || h.shared.partial) {
			return fmt.Errorf("follow term %s from %d: %w: it is at %d", id, start.From, ErrDiverged, h.shared.last)
		}
		c.copies++
		number, c.leads = c.copies, false
		b.term = id
		s.following.Store(true)
		if start.Snapshot {
			return c.beginInstall(b, start)
		}
		h.shared.terms = start.Terms
		c.saveTerms(b, 0)
		return nil
	}})
	if err != nil {
		return nil, err
	}
	return &Copy{store: s, number: number}, nil
}

// Append adds the next segment of the history and returns once it is on disk. Readers see it when
// it is confirmed.
func (p *Copy) Append(ctx context.Context, seg Segment) error {
	return p.store.submit(ctx, &request{durable: true, do: func(c *committer, b *batch) error {
		if p.number != c.copies || !c.store.following.Load() {
			return fmt.Errorf("append history: %w: another copy has begun", ErrDiverged) // an abandoned Append may still be queued
		}
		if err := c.checkSpaceFor(seg.Records); err != nil {
			return err
		}
		if c.install == nil || c.install.before.Len() == 0 { // a table's revision range must contain no other records
			c.beginBulk(b, seg.Records)
		}
		if c.install != nil {
			return c.install.add(c, b, seg)
		}
		return c.replay(b, seg)
	}})
}

// checkSpaceFor returns an error if a record is durable and the disk is too full.
func (c *committer) checkSpaceFor(records []*crdt.Record) error {
	for _, r := range records {
		if classOf(r.Key).durable {
			return c.space()
		}
	}
	return nil
}

// replay appends changes with the revisions that the leader gave them.
func (c *committer) replay(b *batch, seg Segment) error {
	h := &c.head
	last := h.rev
	for _, r := range seg.Records {
		if int64(r.Mod) <= last {
			return fmt.Errorf("append revision %d after %d: %w", r.Mod, last, ErrDiverged)
		}
		last = int64(r.Mod)
	}
	if seg.Revision < last {
		return fmt.Errorf("append up to %d after %d: %w", seg.Revision, last, ErrDiverged)
	}
	for _, r := range seg.Records {
		alive, _ := h.get(r.Key)
		c.replayOne(b, r, alive)
	}
	h.rev, c.rev = seg.Revision, crdt.Revision(seg.Revision)
	before := h.shared.last
	h.shared.last = seg.Revision
	c.saveTerms(b, before)
	c.include(seg.Vector)
	if floor := min(seg.Floor, h.rev); floor > h.floor {
		c.setFloor(floor)
	}
	return nil
}

// saveTerms saves the history's terms once the replica reaches the last one. before is the
// replica's previous revision.
func (c *committer) saveTerms(b *batch, before int64) {
	p := &c.head.shared
	if first := p.terms[len(p.terms)-1].First; before < first && p.last >= first {
		c.must(c.disk(b).Set(sharedKey, p.encode(), nil))
	}
}

// replayOne appends one change of the leader. alive is the existing version, or nil.
func (c *committer) replayOne(b *batch, incoming *crdt.Record, alive *version) {
	cls := classOf(incoming.Key)
	r := *incoming // do not modify the caller's records
	c.rev = r.Mod
	c.clock.High = max(c.clock.High, r.Latest())
	if !r.Deleted && r.Lease != 0 {
		c.adoptLease(b, &r, cls)
	}
	c.place(b, &r, cls, alive, r.CreatedAt())
}
