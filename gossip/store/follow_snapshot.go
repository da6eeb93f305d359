package store

import (
	"errors"
	"fmt"
	"slices"

	"github.com/mootkube/moot/gossip/crdt"
)

// snapshotInstall installs a leader's snapshot key by key. A follower needs one when it cannot
// replay the leader's history: the histories diverged, too much was compacted, or a restart lost
// the memory-only keys.
//
// The leader includes all changes of this replica. So at every moment this replica has everything
// it had before, under old or new revisions, and nothing is lost if either node crashes midway.
// Readers see the old state until the end.
type snapshotInstall struct {
	before *tree // the index before the installation
	from   int64 // the histories are the same up to this revision
}

// beginInstall starts installing a snapshot of the keys that changed after start.From.
func (c *committer) beginInstall(b *batch, start Start) error {
	h := &c.head
	if shown := c.store.view.Load().included.vector(); !start.Vector.Includes(shown) {
		return fmt.Errorf("install snapshot: %w: it lacks changes that were visible here", ErrDiverged)
	}
	if start.From > 0 && h.lastForgotten > start.From {
		return fmt.Errorf("install snapshot: %w: a tombstone was removed meanwhile, so a key that is unchanged on the leader may be missing here", ErrDiverged)
	}
	for _, r := range b.reqs {
		if r != c.request && r.err == nil && !r.durable {
			r.err = ErrUnknownOutcome // evaluated earlier in this batch and never visible
		}
	}
	b.changes, b.hidden, b.abandons = nil, true, true
	c.setIncluded(c.store.view.Load().included)
	c.clearHistory()
	c.tombstones, c.events = tombstones{}, eviction{limit: c.events.limit}
	c.install = &snapshotInstall{before: h.items.Clone(), from: start.From}
	h.shared = sharedPosition{terms: start.Terms.UpTo(start.From), last: start.From, partial: true}
	c.must(c.disk(b).Set(sharedKey, h.shared.encode(), nil))
	return nil
}

// abort makes the partly installed snapshot this replica's state, because the leader is gone and
// this replica must continue. It has all its old changes and some of the leader's.
func (in *snapshotInstall) abort(c *committer, b *batch) {
	c.install = nil
	c.collapse(b)
	c.head.compacted = c.head.included.vector()
	c.must(c.disk(b).Set(compactedKey, durableOrigins(c.head.compacted).Append(nil), nil))
	b.logged, b.hidden, b.reset = true, false, true
}

// collapse keeps only the newest version of each key, because the older ones have no history
// entries.
func (c *committer) collapse(b *batch) {
	h := &c.head
	var several []*item
	h.items.Ascend(func(it *item) bool {
		if len(it.versions) > 1 {
			several = append(several, it)
		}
		if v := it.newest(); v.deleted {
			c.tombstones.add(tombstone{rev: v.rev, key: it.key}, classOf(it.key))
		}
		return true
	})
	for _, it := range several {
		last := len(it.versions) - 1
		c.dropVersions(b, it.versions[:last])
		h.items.ReplaceOrInsert(&item{key: it.key, versions: slices.Clone(it.versions[last:])})
	}
	c.tombstones.sort()
}

// add installs one segment of the snapshot. After the last one the replica is at seg.Revision.
func (in *snapshotInstall) add(c *committer, b *batch, seg Segment) error {
	for _, r := range seg.Records {
		it, ok := c.head.items.Get(&item{key: r.Key})
		if ok && it.newest().rev == int64(r.Mod) && it.newest().rec == nil {
			c.head.items.ReplaceOrInsert(&item{key: it.key, versions: it.versions}) // unchanged; a new item marks it as received
			continue
		}
		if ok {
			// Keep the version from before the histories diverged until the end. If another leader
			// has to finish the installation, the key may be unchanged there.
			in.rollBack(c, b, it)
		}
		alive, _ := c.head.get(r.Key)
		c.replayOne(b, r, alive)
	}
	b.changes, b.hidden = nil, true
	c.clearHistory()
	if seg.Revision == 0 {
		return nil
	}
	if seg.Terms == nil {
		return errors.New("append history: the last segment of a snapshot has no terms")
	}
	if key := in.unrecoverableKey(c); key != nil {
		return fmt.Errorf("append history: %w: %q is unchanged since the histories diverged, and that version is compacted here", ErrIncomplete, key)
	}
	in.finish(c, b, seg)
	return nil
}

// unrecoverableKey returns a key that the snapshot did not contain and that the leader may have
// unchanged since the histories diverged, while this replica has compacted that version. It returns
// nil if there is none.
func (in *snapshotInstall) unrecoverableKey(c *committer) (key []byte) {
	if in.from == 0 { // a full snapshot contains every key
		return nil
	}
	in.before.Ascend(func(old *item) bool {
		it, ok := c.head.items.Get(old)
		if !ok || it != old || it.versions[0].rev <= in.from || !classOf(it.key).durable {
			return true
		}
		if v := it.newest(); v.deleted || v.create <= in.from {
			key = it.key
		}
		return key == nil
	})
	return key
}

// finish removes the versions that the leader does not have.
func (in *snapshotInstall) finish(c *committer, b *batch, seg Segment) {
	h := &c.head
	in.before.Ascend(func(old *item) bool {
		if it, ok := h.items.Get(old); ok && it == old {
			in.rollBack(c, b, it)
		}
		return true
	})
	c.collapse(b)
	c.install = nil
	c.rev = crdt.Revision(seg.Revision)
	h.rev, h.floor, h.boot = seg.Revision, seg.Revision, seg.Revision
	h.shared = sharedPosition{terms: seg.Terms, last: seg.Revision, memory: true}
	c.setIncluded(c.head.included.withEntries(seg.Vector))
	h.compacted, h.forgotten, h.lastForgotten = seg.Vector.Clone(), seg.Forgotten, seg.LastForgotten
	c.must(c.disk(b).Set(sharedKey, h.shared.encode(), nil))
	c.must(c.disk(b).Set(floorKey, encodeNumber(h.floor), nil))
	c.must(c.disk(b).Set(compactedKey, durableOrigins(h.compacted).Append(nil), nil))
	c.must(c.disk(b).Set(forgottenVectorKey, h.forgotten.Append(nil), nil))
	c.must(c.disk(b).Set(lastForgottenKey, encodeNumber(h.lastForgotten), nil))
	b.logged, b.hidden, b.reset = true, false, true
}

// rollBack drops a key's versions from after the histories diverged. If the snapshot does not
// contain the key, the leader has either the version from before that point or none.
func (in *snapshotInstall) rollBack(c *committer, b *batch, it *item) {
	n := len(it.versions)
	for n > 0 && it.versions[n-1].rev > in.from {
		n--
	}
	if !classOf(it.key).durable {
		n = 0 // the snapshot contains all memory-only keys
	}
	switch n {
	case len(it.versions):
	case 0:
		c.drop(b, it)
	default:
		h := &c.head
		h.remove(it)
		c.dropVersions(b, it.versions[n:])
		h.items.ReplaceOrInsert(&item{key: it.key, versions: slices.Clone(it.versions[:n])})
		h.digest = h.digest.with(&it.versions[n-1])
	}
}

// drop removes a key from the index and its versions from disk.
func (c *committer) drop(b *batch, it *item) {
	if v := it.newest(); v.lease != 0 {
		c.store.lessor.detach(v.lease, it.key)
	}
	if _, ok := c.leasesOnDisk[string(it.key)]; ok {
		delete(c.leasesOnDisk, string(it.key))
		c.must(c.disk(b).Delete(holderKey(it.key), nil))
	}
	c.head.remove(it)
	c.dropVersions(b, it.versions)
}

// dropVersions deletes versions from disk as part of the batch.
func (c *committer) dropVersions(b *batch, versions []version) {
	for i := range versions {
		if versions[i].rec == nil {
			c.must(c.disk(b).Delete(numberKey(logPrefix, versions[i].rev), nil))
			c.summary.records--
		}
	}
}

// clearHistory drops the retained history.
func (c *committer) clearHistory() {
	h := &c.head
	h.history, h.advances, h.historyBytes, h.historyMemory = nil, nil, 0, 0
	c.settled = true
}
