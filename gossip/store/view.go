package store

import (
	"sort"

	"github.com/mootkube/moot/gossip/crdt"
)

// entry is one change in the retained history.
type entry struct {
	rev        int64
	dot        crdt.Dot
	size       int32
	memory     bool // the change is memory-only
	replicated bool
	joined     bool // see version.joined
	key        []byte
}

// view is the state at one revision. It is immutable and can be read without a lock for any length
// of time, but compaction may remove its values from disk.
type view struct {
	items   *tree
	history []entry // changes at or after the floor, in order of revision
	rev     int64   // the newest revision
	floor   int64   // reads before it are refused
	boot    int64   // memory-only keys have no history before this revision

	included      versionVector   // the changes that this view includes
	advances      []vectorAdvance // where in the history peers' entries were added to it
	compacted     crdt.Vector     // covers the changes that left the retained history; immutable
	forgotten     crdt.Vector     // covers the deletes whose tombstones are gone; immutable
	beyond        crdt.Vector     // changes that are present but not covered by included; immutable
	digest        Digest
	shared        sharedPosition
	lastForgotten int64 // newest revision of a delete whose tombstone is gone
}

// scan calls fn with each key of the range that exists at rev, in key order,
// until fn returns false.
func (v *view) scan(key, end []byte, rev int64, fn func(*item, *version) bool) {
	if len(end) == 0 {
		if it, ok := v.items.Get(&item{key: key}); ok {
			if ver := it.at(rev); ver != nil {
				fn(it, ver)
			}
		}
		return
	}
	visit := func(it *item) bool {
		if ver := it.at(rev); ver != nil {
			return fn(it, ver)
		}
		return true
	}
	if isFromKey(end) {
		v.items.AscendGreaterOrEqual(&item{key: key}, visit)
		return
	}
	v.items.AscendRange(&item{key: key}, &item{key: end}, visit)
}

// checkRevision reports whether the range can be read at rev.
func (v *view) checkRevision(key, end []byte, rev int64) error {
	switch {
	case rev > v.rev:
		return ErrFutureRevision
	case rev < v.floor:
		return ErrCompacted
	case rev < v.boot && touchesVolatile(key, end):
		return ErrCompacted
	}
	return nil
}

// checkWatch reports whether a watch of the range can start at rev.
func (v *view) checkWatch(key, end []byte, rev int64) error {
	if rev < v.floor || rev < v.boot && touchesVolatile(key, end) {
		return ErrCompacted
	}
	return nil
}

// since returns the history from rev on.
func (v *view) since(rev int64) []entry {
	i := sort.Search(len(v.history), func(i int) bool { return v.history[i].rev >= rev })
	return v.history[i:]
}

// find returns the item and the version index for a history entry. The index is -1 if the version
// is gone.
func (v *view) find(e entry) (*item, int) {
	it, ok := v.items.Get(&item{key: e.key})
	if !ok {
		return nil, -1
	}
	if i := it.position(e.rev); i >= 0 && it.versions[i].rev == e.rev {
		return it, i
	}
	return nil, -1
}
