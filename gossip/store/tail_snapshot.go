package store

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/mootkube/moot/gossip/crdt"
)

// tailSnapshot is the newest state, in one view, of every key that a peer lacks.
type tailSnapshot struct {
	view    *view
	release func()
	items   []*item
}

// beginSnapshot collects the keys that the peer lacks. Existing keys come first, in order of
// creation, so that an object arrives before the objects that refer to it. Tombstones follow.
func (t *Tail) beginSnapshot() error {
	v, release, err := t.store.pinned(0)
	if err != nil {
		return fmt.Errorf("tail: %w", err)
	}
	if t.missedDeletes(v) {
		release()
		return ErrForgotten
	}
	c := &tailSnapshot{view: v, release: release}
	v.items.Ascend(func(it *item) bool {
		if classOf(it.key).replicated && t.lacks(it.newest()) {
			c.items = append(c.items, it)
		}
		return true
	})
	slices.SortFunc(c.items, func(a, b *item) int {
		x, y := a.newest(), b.newest()
		if x.deleted != y.deleted {
			return compareBool(x.deleted, y.deleted)
		}
		return cmp.Or(cmp.Compare(x.createdAt, y.createdAt), bytes.Compare(a.key, b.key))
	})
	t.snapshot = c
	return nil
}

func compareBool(a, b bool) int {
	if a == b {
		return 0
	} else if b {
		return -1
	}
	return 1
}

// nextOfSnapshot returns the next frame of the snapshot.
func (t *Tail) nextOfSnapshot() (Frame, error) {
	c := t.snapshot
	f := Frame{PartialSnapshot: true}
	var versions []*version
	for size := 0; len(versions) < len(c.items) && size < FrameBytes && len(versions) < frameRecords; {
		last := c.items[len(versions)].newest()
		versions = append(versions, last)
		size += int(last.size)
	}
	records, err := t.store.records(versions)
	if err != nil {
		return Frame{}, fmt.Errorf("tail: %w", err)
	}
	for i, r := range records {
		if r == nil {
			if r, err = t.newerRecord(c.items[i]); err != nil {
				return Frame{}, err
			}
		}
		if r != nil && !t.includes(r) {
			f.Records = append(f.Records, r)
		}
	}
	c.items = c.items[len(versions):]
	if len(c.items) > 0 {
		return f, nil
	}
	v := c.view
	c.release()
	t.snapshot = nil
	t.next = v.rev + 1
	t.sent = v.included.vector()
	t.have.Join(t.sent)
	f.PartialSnapshot, f.Vector, f.Revision = false, t.sent.Clone(), v.rev
	if len(v.forgotten) > 0 && !t.merged {
		f.Records = append(f.Records, forgottenMarker(v))
	}
	return f, nil
}

// newerRecord returns a key's current record when the snapshot's version has been compacted. It
// returns nil if the key's tombstone was removed after the snapshot began.
func (t *Tail) newerRecord(it *item) (*crdt.Record, error) {
	for last := it.newest(); ; {
		v := t.store.view.Load()
		now, ok := v.items.Get(it)
		switch {
		case !ok && t.missedDeletes(v):
			return nil, ErrForgotten
		case !ok:
			return nil, nil
		case now.newest().rev == last.rev:
			return nil, fmt.Errorf("tail: %w: %w", ErrDamaged, errMissing)
		}
		last = now.newest()
		r, err := t.store.record(last)
		if !errors.Is(err, errMissing) {
			return r, err
		}
	}
}
