package store

import (
	"bytes"
	"slices"
	"sort"

	"github.com/google/btree"

	"github.com/mootkube/moot/gossip/crdt"
)

// indexDegree is the branching of the index tree: low enough that copying a
// node on write is cheap.
const indexDegree = 16

// version is one version of a key. It has everything that a read or a comparison needs except the
// value.
type version struct {
	rev       int64
	create    int64
	version   int64
	lease     int64
	dot       crdt.Dot
	createdAt crdt.Timestamp // when this incarnation was created, on any node; for a delete, the deleted incarnation's time, or zero if unknown
	sum       uint64         // its part of the digest
	rec       *crdt.Record   // the change itself, for keys kept in memory only
	size      int32          // bytes of key, value and state
	uid       uint32         // hash of the object's UID, which distinguishes incarnations
	deleted   bool
	joined    bool // result of a merge: the dot alone does not identify its content
	silent    bool // a delete of a key that did not exist: no event
	recreated bool // the key had an earlier incarnation
}

func newVersion(r *crdt.Record, c class, createdAt crdt.Timestamp) version {
	v := version{
		rev:       int64(r.Mod),
		create:    int64(r.Create),
		version:   r.Version,
		lease:     r.Lease,
		dot:       r.Dot,
		createdAt: createdAt,
		size:      int32(len(r.Key) + len(r.Value) + len(r.Meta)),
		uid:       hashUID(r.UID),
		deleted:   r.Deleted,
		joined:    r.Joined(),
	}
	if c.counted() {
		v.sum = digestOf(r)
	}
	if !c.durable {
		v.rec = r
	}
	if v.deleted {
		v.createdAt = 0
	}
	return v
}

// inherit copies the facts about the key's incarnations from the previous version.
func (v *version) inherit(last *version) {
	v.recreated = last.recreated || last.deleted && !v.deleted
	if v.deleted {
		v.createdAt = last.createdAt
	}
}

// item is a key and its versions, oldest first, never empty.
//
// An item in a tree is immutable. A new version makes a new item whose slice
// may share the older one's array: readers of the older item never look beyond
// its length, and only the committer appends.
type item struct {
	key      []byte
	versions []version
}

func (it *item) newest() *version { return &it.versions[len(it.versions)-1] }

// position returns the index of the newest version at or before rev, -1 for
// none.
func (it *item) position(rev int64) int {
	if n := len(it.versions); it.versions[n-1].rev <= rev {
		return n - 1
	}
	return sort.Search(len(it.versions), func(i int) bool { return it.versions[i].rev > rev }) - 1
}

// at returns the version that a read at rev sees, nil for none.
func (it *item) at(rev int64) *version {
	i := it.position(rev)
	if i < 0 || it.versions[i].deleted {
		return nil
	}
	return &it.versions[i]
}

// isSyntheticDelete reports whether version i is the delete that the store inserts when one change
// of a peer replaces an object with another. No client made that delete.
func (it *item) isSyntheticDelete(i int) bool {
	return it.versions[i].deleted && i+1 < len(it.versions) && it.versions[i+1].dot == it.versions[i].dot
}

// tree is the index: items by key.
type tree = btree.BTreeG[*item]

func newTree() *tree {
	return btree.NewG(indexDegree, func(a, b *item) bool { return bytes.Compare(a.key, b.key) < 0 })
}

// head is the committer's working copy of the index. It is ahead of every view, and only the
// committer uses it.
type head struct {
	view
	historyBytes  int64
	historyMemory int64 // bytes of the memory-only changes
}

// account adds an entry to the sizes of the history, or with sign -1 takes it
// out.
func (h *head) account(e entry, sign int64) {
	h.historyBytes += sign * int64(e.size)
	if e.memory {
		h.historyMemory += sign * int64(e.size)
	}
}

// get returns the key's existing version and its newest change. alive is nil if the key does not
// exist. last is then the delete, or nil if the key is unknown.
func (h *head) get(key []byte) (alive, last *version) {
	it, ok := h.items.Get(&item{key: key})
	if !ok {
		return nil, nil
	}
	last = it.newest()
	if last.deleted {
		return nil, last
	}
	return last, last
}

// add appends a change to the index and the history. It returns the key as the
// index holds it.
func (h *head) add(key []byte, v version) []byte {
	next := &item{key: key}
	if old, ok := h.items.Get(next); ok {
		next.key = old.key
		v.inherit(old.newest())
		h.digest = h.digest.without(old.newest())
		next.versions = append(old.versions, v)
	} else {
		next.key = bytes.Clone(key) // do not keep the whole network message in memory
		next.versions = append(make([]version, 0, 1), v)
	}
	h.items.ReplaceOrInsert(next)
	h.digest = h.digest.with(&v)
	e := entry{
		rev: v.rev, dot: v.dot, size: v.size, memory: v.rec != nil,
		replicated: classOf(key).replicated, joined: v.joined, key: next.key,
	}
	h.history = append(h.history, e)
	h.account(e, 1)
	h.rev = v.rev
	return next.key
}

// remove takes a key out of the index, and out of the digest.
func (h *head) remove(it *item) {
	h.items.Delete(it)
	h.digest = h.digest.without(it.newest())
}

// freeze returns the current state as a view.
func (h *head) freeze() *view {
	v := h.view
	v.items = h.items.Clone()
	v.history = slices.Clip(h.history)
	v.advances = slices.Clip(h.advances)
	return &v
}

// trim removes up to limit history entries before the revision to. It returns the versions that no
// read at or after that revision needs, and reports whether it is done. It calls note for each
// replicated version that leaves the retained history.
func (h *head) trim(to int64, limit int, note func(*version)) (garbage []version, done bool) {
	n := 0
	for n < len(h.history) && n < limit && h.history[n].rev < to {
		e := &h.history[n]
		h.account(*e, -1)
		garbage = h.trimKey(garbage, e.key, to, note)
		n++
	}
	h.history = h.history[n:]
	done = len(h.history) == 0 || h.history[0].rev >= to
	n = 0
	for n < len(h.advances) && (len(h.history) == 0 || h.advances[n].rev < h.history[0].rev) {
		n++
	}
	h.advances = h.advances[n:]
	return garbage, done
}

// trimKey drops the versions of key that no read at or after to needs: those
// with a successor at or before to, and a delete before to. A delete that
// peers may need stays, as a tombstone.
func (h *head) trimKey(garbage []version, key []byte, to int64, note func(*version)) []version {
	it, ok := h.items.Get(&item{key: key})
	if !ok {
		return garbage
	}
	replicated := classOf(key).replicated
	drop := it.position(to)
	if replicated {
		for i := 0; i <= drop && it.versions[i].rev < to; i++ {
			note(&it.versions[i])
		}
	}
	if drop >= 0 && it.versions[drop].deleted && it.versions[drop].rev < to && !replicated {
		drop++
	}
	if drop <= 0 {
		return garbage
	}
	garbage = append(garbage, it.versions[:drop]...)
	if drop == len(it.versions) {
		h.items.Delete(it)
		return garbage
	}
	h.items.ReplaceOrInsert(&item{key: it.key, versions: slices.Clone(it.versions[drop:])})
	return garbage
}
