package store

import (
	"context"
	"errors"
	"fmt"
	"sort"
	"sync"
	"time"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/wake"
)

// Limits of a frame. It ends with the record that reaches one of them.
const (
	FrameBytes   = 1 << 20
	frameRecords = 4096
)

// Frame is a group of records that a [Tail] sends to a peer.
type Frame struct {
	// Records are to be applied in order.
	Records []*crdt.Record
	// Vector is the version vector that the peer includes after applying the frames up to this one.
	// Pass it to [Store.Apply] as upTo. It is nil within a snapshot.
	Vector crdt.Vector
	// Revision is the sender's revision up to which everything has been sent, except changes that
	// the peer was known to have. It is zero within a snapshot.
	Revision int64
	// PartialSnapshot is set on all frames of a snapshot except the last. The records are not in causal order
	// until the snapshot is complete.
	PartialSnapshot bool
}

// Tail streams the changes that a peer lacks. Only Acked is safe for concurrent use.
type Tail struct {
	// Delay returns how long a change of an origin may wait, in case the peer gets it from another
	// member; see [Tail.Acked]. A change without delay also flushes the changes before it. Nil
	// means no delay. Set it before calling Next.
	Delay func(crdt.Origin) time.Duration

	store     *Store
	merged    bool // see [Store.TailToMerge]
	wake      wake.Signal
	have      crdt.Vector   // the peer's version vector once it has applied all returned frames
	sent      crdt.Vector   // the last Frame.Vector
	next      int64         // the history before this revision has been handled
	pending   time.Time     // when the delay of the waiting changes began, zero for none
	delayed   time.Duration // the length of that delay
	ownAtScan [2]crdt.Dot   // the store's own last changes at the last scan
	snapshot  *tailSnapshot

	mu      sync.Mutex
	acked   crdt.Vector // acknowledged by the peer and not yet merged into have
	waiting bool        // delayed changes wait for an acknowledgement
}

// Tail returns a stream of the changes that the version vector have does not cover. It starts with
// the retained history if that reaches back far enough, or else with a snapshot, and then sends new
// changes. It fails with [ErrForgotten] if have is not empty and lacks a delete whose tombstone is
// gone.
func (s *Store) Tail(ctx context.Context, have crdt.Vector) (*Tail, error) {
	return s.tail(ctx, have, false)
}

// TailToMerge is Tail for a peer that merges the changes into a history which this replica then
// adopts. That peer does not need this replica's forgotten deletes, because its merged state
// decides what is deleted.
//
// A frame has only the last of an origin's successive writes to a key, in the place of the first.
// Otherwise the peer's watchers would act on states that are long past: its scheduler would bind a
// pod that already runs here, for example. A write may then come before the creation of an object
// that it refers to, but the peer's readers see the whole frame at once.
func (s *Store) TailToMerge(ctx context.Context, have crdt.Vector) (*Tail, error) {
	return s.tail(ctx, have, true)
}

func (s *Store) tail(ctx context.Context, have crdt.Vector, merged bool) (*Tail, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	t := &Tail{store: s, merged: merged, wake: wake.New(), have: have.Clone(), sent: crdt.Vector{}}
	s.hub.mu.Lock()
	if s.hub.closed {
		s.hub.mu.Unlock()
		return nil, ErrClosed
	}
	s.hub.tails[t] = struct{}{}
	s.hub.mu.Unlock()
	if err := t.sync(s.view.Load()); err != nil {
		t.Close()
		return nil, err
	}
	return t, nil
}

// Close releases the tail's resources.
func (t *Tail) Close() {
	h := t.store.hub
	h.mu.Lock()
	delete(h.tails, t)
	h.mu.Unlock()
	if t.snapshot != nil {
		t.snapshot.release()
		t.snapshot = nil
	}
}

// Acked tells the tail which changes the peer includes by now, so that they are not sent. The
// vector may come from the peer's acknowledgement or from one of its own frames.
func (t *Tail) Acked(have crdt.Vector) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.acked == nil {
		t.acked = crdt.Vector{}
	}
	t.acked.Join(have)
	if t.waiting {
		t.signal()
	}
}

func (t *Tail) signal() {
	t.wake.Fire()
}

// Next waits for the next frame and returns it. A frame has at least one record or a newer vector,
// and at most about [FrameBytes] of records. It fails with [ErrClosed] when the store closes, with
// [ErrForgotten] if the peer is so slow that tombstones it needs are gone, and with ctx's error.
func (t *Tail) Next(ctx context.Context) (Frame, error) {
	for {
		f, delay, err := t.poll()
		if err != nil || f.Vector != nil || f.PartialSnapshot {
			return f, err
		}
		if delay > 0 && !t.awaitAck() {
			continue
		}
		if err := t.wait(ctx, delay); err != nil {
			return Frame{}, err
		}
	}
}

// awaitAck records that delayed changes wait for an acknowledgement. It returns false if one has
// already arrived.
func (t *Tail) awaitAck() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.waiting = t.acked == nil
	return t.waiting
}

// poll returns the next frame. If none is ready, it returns an empty frame and the remaining delay.
func (t *Tail) poll() (Frame, time.Duration, error) {
	t.takeAcked()
	v := t.store.view.Load()
	if t.snapshot == nil {
		if err := t.sync(v); err != nil {
			return Frame{}, 0, err
		}
	}
	if t.snapshot == nil {
		f, delay, err := t.nextOfHistory(v)
		switch {
		case err == nil:
			return f, delay, nil
		case !errors.Is(err, errMissing):
			return Frame{}, 0, fmt.Errorf("tail: %w", err)
		}
		// The history was compacted during the read.
		if err := t.beginSnapshot(); err != nil {
			return Frame{}, 0, err
		}
	}
	f, err := t.nextOfSnapshot()
	return f, 0, err
}

func (t *Tail) takeAcked() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.waiting = false
	if t.acked != nil {
		t.have.Join(t.acked)
		t.acked, t.delayed = nil, 0 // the peer may have the delayed changes now
	}
}

// wait waits for a new change, an acknowledgement or the end of the delay.
func (t *Tail) wait(ctx context.Context, delay time.Duration) error {
	var after <-chan time.Time
	if delay > 0 {
		timer := time.NewTimer(delay)
		defer timer.Stop()
		after = timer.C
	}
	select {
	case <-t.wake:
	case <-after:
	case <-ctx.Done():
		return ctx.Err()
	case <-t.store.failure:
		return t.store.failErr
	case <-t.store.stop:
		return ErrClosed
	}
	return nil
}

// sync checks that the peer can continue from v's retained history, and otherwise starts a
// snapshot.
func (t *Tail) sync(v *view) error {
	switch {
	case t.next > 0 && t.next >= v.floor:
		return nil
	case t.have.Includes(v.compacted):
		t.sent.Join(v.compacted)
		t.next = max(t.next, 1)
		return nil
	}
	return t.beginSnapshot()
}

// missedDeletes reports whether the peer lacks deletes that v has forgotten, and needs them.
func (t *Tail) missedDeletes(v *view) bool {
	return !t.merged && len(durableOrigins(t.have)) > 0 && !t.have.Includes(v.forgotten)
}

// lacks reports whether the peer may lack a change that v contains.
func (t *Tail) lacks(v *version) bool { return v.joined || !t.have.Covers(v.dot) }

// includes reports whether the peer has all changes in a record. For a merged record the dot alone
// does not say that.
func (t *Tail) includes(r *crdt.Record) bool {
	return t.have.Covers(r.Dot) && (!r.Joined() || t.have.Includes(r.Seen()))
}

// nextOfHistory returns the next frame of the retained history. If none is ready, it returns a
// frame without a vector and the remaining delay.
func (t *Tail) nextOfHistory(v *view) (Frame, time.Duration, error) {
	// Every new change wakes the tail while changes are delayed. Only a local change needs another
	// scan before the peer acknowledges. Other members' changes wait for the rest of the delay.
	now, own := t.store.cfg.Now(), [2]crdt.Dot{v.included.own, v.included.memory}
	if left := t.delayed - now.Sub(t.pending); !t.pending.IsZero() && own == t.ownAtScan && left > 0 {
		return Frame{}, left, nil
	}
	p := t.scan(v)
	if len(p.versions) > 0 && p.delay > 0 {
		if t.pending.IsZero() {
			t.pending = now
		}
		t.delayed, t.ownAtScan = p.delay, own
		if left := p.delay - now.Sub(t.pending); left > 0 {
			return Frame{}, left, nil
		}
	}
	t.pending = time.Time{}
	f := Frame{Revision: p.rev}
	records, err := t.store.records(p.versions)
	if err != nil {
		return Frame{}, 0, err
	}
	for _, r := range records {
		if r == nil {
			return Frame{}, 0, errMissing
		}
		if !t.includes(r) {
			f.Records = append(f.Records, r)
		}
	}
	if p.rev == v.rev {
		t.sent = v.included.vector()
	} else {
		t.sent.Join(p.added)
	}
	t.next = p.rev + 1
	if len(f.Records) > 0 || !t.have.Includes(t.sent) {
		f.Vector = t.sent.Clone()
		t.have.Join(t.sent)
	}
	return f, 0, nil
}

// historyChunk is the next part of the history to send to a peer.
type historyChunk struct {
	versions []*version
	rev      int64         // the chunk ends at this revision
	added    crdt.Vector   // its additions to the vector, if it ends before the view does
	delay    time.Duration // how long the chunk may be delayed
}

// supersedes reports whether a peer that merges needs only the later of two versions of a key.
// Deletes keep their place, after the changes that prepared them. Another origin's write stays,
// because it may have been acknowledged even if the later one is stale; see [Store.ApplyStale].
func supersedes(later, earlier *version) bool {
	return later.dot.Origin == earlier.dot.Origin && !later.deleted && !earlier.deleted && !later.joined && !earlier.joined
}

// scan finds the changes that the peer lacks, up to the limits of a frame.
func (t *Tail) scan(v *view) historyChunk {
	p := historyChunk{rev: v.rev, added: crdt.Vector{}}
	if t.next <= 1 {
		p.versions = v.orphans()
	}
	size := 0
	var last map[*item]int // a key's last entry in p.versions
	if t.merged {
		last = map[*item]int{}
	}
	for _, e := range v.since(t.next) {
		if !e.replicated {
			p.rev = e.rev
			continue
		}
		own := e.dot.Origin == v.included.own.Origin || e.dot.Origin == v.included.memory.Origin
		if !e.joined && t.have.Covers(e.dot) {
			p.rev = e.rev
			if own {
				p.added.Note(e.dot)
			}
			continue
		}
		it, i := v.find(e)
		if i < 0 || it.isSyntheticDelete(i) {
			p.rev = e.rev
			continue // compacted, so the peer has it; or not a real change
		}
		if size >= FrameBytes || len(p.versions) >= frameRecords {
			break // p.rev is past the earlier entries that the peer does not need
		}
		p.rev = e.rev
		if own {
			p.added.Note(e.dot)
		}
		ver := &it.versions[i]
		if at, ok := last[it]; ok && supersedes(ver, p.versions[at]) {
			size += int(ver.size) - int(p.versions[at].size)
			p.versions[at] = ver
			continue
		}
		if t.merged {
			last[it] = len(p.versions)
		}
		delay := time.Duration(0)
		if t.Delay != nil {
			delay = t.Delay(e.dot.Origin)
		}
		if len(p.versions) == 0 || delay < p.delay {
			p.delay = delay
		}
		p.versions = append(p.versions, ver)
		size += int(ver.size)
	}
	if n := len(v.history); n > 0 && p.rev >= v.history[n-1].rev {
		p.rev = v.rev
	}
	if p.rev == v.rev {
		return p // the caller uses the view's version vector
	}
	first := sort.Search(len(v.advances), func(i int) bool { return v.advances[i].rev >= t.next })
	for _, m := range v.advances[first:] {
		if m.rev > p.rev {
			break
		}
		for _, d := range m.dots {
			p.added.Note(d)
		}
	}
	return p
}
