package store

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/term"
	"github.com/mootkube/moot/gossip/wake"
)

// Start says where a follower continues.
type Start struct {
	Terms term.Line // the terms of the leader's history
	From  int64     // the follower's history is the same up to this revision
	// Snapshot means that a snapshot comes first: the current state of all keys that changed after
	// From, instead of each change. The follower's readers switch to it atomically.
	Snapshot bool
	// Vector is the leader's version vector.
	Vector crdt.Vector
}

// Segment is a part of the leader's history or snapshot that is sent to a follower.
type Segment struct {
	Records  []*crdt.Record // in revision order, with the leader's revisions
	Revision int64          // the follower is complete up to this revision; 0 within a snapshot
	Vector   crdt.Vector    // the version vector at Revision; nil if the leader has more to send
	Floor    int64          // the history before this revision is compacted

	// Set only in the last segment of a snapshot:
	Terms         term.Line
	Forgotten     crdt.Vector // deletes whose tombstones are gone
	LastForgotten int64       // the newest revision of such a delete
}

// Feed sends this replica's history to one follower. It is not safe for concurrent use.
type Feed struct {
	store *Store
	wake  wake.Signal
	start Start
	next  int64 // the follower has all changes up to this revision
	floor int64 // the last floor sent

	snapshot *view // the snapshot being sent, or nil
	rest     []*version
	release  func()
}

// Feed returns a stream of the history that a follower at the given position lacks. This replica
// must include all changes that the follower has.
func (s *Store) Feed(from Position) (*Feed, error) {
	v := s.fed.Load()
	if v.shared.partial || len(v.shared.terms) == 0 {
		return nil, fmt.Errorf("send history: this replica has no complete history")
	}
	if !v.included.includes(from.Vector) {
		return nil, fmt.Errorf("send history: %w: the follower has changes that this replica lacks", ErrDiverged)
	}
	f := &Feed{store: s, wake: wake.New(), start: Start{Terms: v.shared.terms, Vector: v.included.vector()}, floor: v.floor}
	fork, related := term.Fork(v.shared.terms, v.shared.last, from.Terms, from.Revision)
	switch {
	case !related || fork < max(v.lastForgotten, from.LastForgotten):
		f.start.Snapshot = true
	default:
		f.start.From = fork
		f.start.Snapshot = !from.Memory || fork != from.Revision || fork < v.floor || v.shared.terms.Forgot(fork)
	}
	f.next = f.start.From
	if f.start.Snapshot {
		if err := f.beginSnapshot(v); err != nil {
			return nil, err
		}
	}
	s.hub.mu.Lock()
	defer s.hub.mu.Unlock()
	if s.hub.closed {
		f.unpin()
		return nil, ErrClosed
	}
	s.hub.feeds[f] = struct{}{}
	return f, nil
}

// Start returns where the follower continues.
func (f *Feed) Start() Start { return f.start }

// Close ends the feed.
func (f *Feed) Close() {
	h := f.store.hub
	h.mu.Lock()
	delete(h.feeds, f)
	h.mu.Unlock()
	f.unpin()
}

// unpin allows compaction of the snapshot's revision.
func (f *Feed) unpin() {
	if f.release != nil {
		f.release()
		f.release = nil
	}
}

// beginSnapshot collects the newest version of each key that changed after the start, and of all
// memory-only keys.
func (f *Feed) beginSnapshot(v *view) error {
	if !f.store.pins.pin(v.rev) {
		return fmt.Errorf("send history: %w", ErrCompacted)
	}
	f.release = func() { f.store.pins.release(v.rev) }
	f.snapshot = v
	v.items.Ascend(func(it *item) bool {
		if n := it.newest(); n.rev > f.start.From || n.rec != nil {
			f.rest = append(f.rest, n)
		}
		return true
	})
	slices.SortFunc(f.rest, func(a, b *version) int { return cmp.Compare(a.rev, b.rev) })
	return nil
}

// Next waits for the next segment and returns it. It fails with [ErrCompacted] if the follower is
// too slow, and with [ErrDiverged] if this replica has moved to another term. The caller must then
// start a new feed.
func (f *Feed) Next(ctx context.Context) (Segment, error) {
	for {
		if f.snapshot != nil {
			return f.nextOfSnapshot()
		}
		seg, ok, err := f.nextOfHistory()
		if ok || err != nil {
			return seg, err
		}
		select {
		case <-f.wake:
		case <-ctx.Done():
			return Segment{}, ctx.Err()
		case <-f.store.failure:
			return Segment{}, f.store.failErr
		case <-f.store.stop:
			return Segment{}, ErrClosed
		}
	}
}

func (f *Feed) nextOfSnapshot() (Segment, error) {
	n, size := 0, 0
	for n < len(f.rest) && size < FrameBytes && n < frameRecords {
		size += int(f.rest[n].size)
		n++
	}
	records, err := f.read(f.rest[:n])
	if err != nil {
		return Segment{}, err
	}
	f.rest = f.rest[n:]
	seg := Segment{Records: records}
	if len(f.rest) > 0 {
		return seg, nil
	}
	v := f.snapshot
	f.unpin()
	f.snapshot, f.next, f.floor = nil, v.rev, v.rev
	seg.Revision, seg.Vector, seg.Floor = v.rev, v.included.vector(), v.rev
	seg.Terms, seg.Forgotten, seg.LastForgotten = v.shared.terms, v.forgotten, v.lastForgotten
	return seg, nil
}

// nextOfHistory returns the next changes, and false when there are none.
func (f *Feed) nextOfHistory() (Segment, bool, error) {
	v := f.store.fed.Load()
	switch {
	case v.shared.partial || v.shared.terms.Last() != f.start.Terms.Last():
		return Segment{}, false, fmt.Errorf("send history: %w: another term has begun", ErrDiverged)
	case v.rev == f.next:
		return Segment{}, false, nil
	case f.next < v.floor:
		return Segment{}, false, fmt.Errorf("send history: %w", ErrCompacted)
	}
	seg := Segment{Revision: v.rev}
	var versions []*version
	size := 0
	for _, e := range v.since(f.next + 1) {
		if size >= FrameBytes || len(versions) >= frameRecords {
			seg.Revision = versions[len(versions)-1].rev
			break
		}
		it, i := v.find(e)
		if i < 0 {
			return Segment{}, false, fmt.Errorf("send history: %w", ErrCompacted)
		}
		versions = append(versions, &it.versions[i])
		size += int(e.size)
	}
	var err error
	if seg.Records, err = f.read(versions); err != nil {
		return Segment{}, false, err
	}
	if seg.Revision == v.rev {
		seg.Vector = v.included.vector()
	}
	if v.floor > f.floor {
		seg.Floor, f.floor = v.floor, v.floor
	}
	f.next = seg.Revision
	return seg, true, nil
}

func (f *Feed) read(versions []*version) ([]*crdt.Record, error) {
	records, err := f.store.records(versions)
	if err == nil && slices.Contains(records, nil) {
		err = ErrCompacted
	}
	if err != nil {
		return nil, fmt.Errorf("send history: %w", err)
	}
	return records, nil
}

func (f *Feed) signal() {
	f.wake.Fire()
}

// wakeFeeds tells the feeds that there is more to send.
func (h *hub) wakeFeeds() {
	h.mu.Lock()
	defer h.mu.Unlock()
	for f := range h.feeds {
		f.signal()
	}
}
