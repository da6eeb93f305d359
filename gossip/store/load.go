package store

import (
	"bytes"
	"errors"
	"fmt"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/store/disk"
)

// load reads the log into a new committer. base is the origin in the file, and newOrigin says that
// it was just created.
func (s *Store) load(base crdt.Origin, newOrigin bool) error {
	s.base = base
	if err := s.checkFormat(); err != nil {
		return err
	}
	reserved, err := readCeiling(s.db)
	if err != nil {
		return err
	}
	ld := &loader{
		head: head{view: view{items: newTree(), beyond: crdt.Vector{}}},
		seq:  reserved.seq,
		seen: make(map[int64]crdt.Vector),
	}
	garbage, err := ld.read(s.db, base)
	if err != nil {
		return err
	}
	var marked int64
	if s.mark, marked, err = disk.OpenMark(s.cfg.FS, s.cfg.Dir, s.cfg.Log); err != nil {
		return err
	}
	if ld.summary, err = ld.checkComplete(s.cfg, s.db, marked); err != nil {
		return err
	}
	maybeRestored, err := s.mayBeRestored(newOrigin)
	if err != nil {
		return err
	}
	issued, bound, err := s.lastIssued(reserved.rev, maybeRestored || newOrigin)
	if err != nil {
		return err
	}
	reserved.rev, reserved.seq = max(reserved.rev, ld.rev), max(reserved.seq, ld.seq)
	if !plausibleRevision(reserved.rev) {
		return fmt.Errorf("a wrong clock has used up its revisions: the last one is dated %s", reserved.rev.Time().Format(time.DateOnly))
	}
	boot := max(issued, ld.rev).Next(s.opened, s.cfg.Node)
	ld.head.rev, ld.head.boot = int64(boot), int64(boot)
	s.committer = newCommitter(s, ld, reserved, bound)
	s.committer.maybeRestored = maybeRestored
	return s.resume(ld, garbage)
}

// resume finishes the start from the loaded state.
func (s *Store) resume(ld *loader, garbage []version) (err error) {
	promised, err := readPromise(s.db)
	if err != nil {
		return err
	}
	s.promised.Store(promised)
	if s.lessor, err = ld.openLeases(s.db, s.cfg.Now); err != nil {
		return err
	}
	leases, err := s.readHolders()
	if err != nil {
		return err
	}
	if err := s.committer.begin(leases, garbage); err != nil {
		return err
	}
	s.reached = s.committer.clock.High.Time()
	if ld.stash != nil {
		s.queue <- &request{done: make(chan struct{}), do: func(c *committer, b *batch) error {
			err := c.mergeStash(b, ld.stash)
			if err != nil {
				s.cfg.Log.Error("cannot restore the changes that an older version stashed", "err", err)
			}
			return err
		}}
	}
	s.view.Store(s.committer.freeze())
	s.logged.Store(s.view.Load())
	s.fed.Store(s.view.Load())
	s.hub.rev = s.committer.head.rev
	s.pins.trimmed = s.committer.head.floor
	return nil
}

func (s *Store) checkFormat() error {
	n, err := getNumber(s.db, formatKey)
	switch {
	case err != nil:
		return err
	case n == 0:
		return s.db.Set(formatKey, encodeNumber(formatVersion), pebble.NoSync)
	case n != formatVersion:
		return fmt.Errorf("its format is %d and this version reads %d", n, formatVersion)
	}
	return nil
}

// loader rebuilds the index from the log.
type loader struct {
	head       head
	rev        crdt.Revision // highest revision seen
	seq        uint64        // highest sequence number of this store's origin
	clock      crdt.Clock
	stash      *stash
	tombstones tombstones
	seen       map[int64]crdt.Vector // revision → version vector of a merged record

	records int64      // read from the log
	summary logSummary // the log's summary of itself
}

// read loads the first view. It returns the versions that an interrupted compaction left behind.
func (l *loader) read(db *pebble.DB, base crdt.Origin) (garbage []version, err error) {
	h := &l.head
	if h.included.own.Origin, err = readOrigin(db, base); err != nil {
		return nil, err
	}
	h.included.memory.Origin = randomVolatileOrigin()
	if err := l.readReplica(db); err != nil {
		return nil, err
	}
	if h.floor, err = getNumber(db, floorKey); err != nil {
		return nil, err
	}
	if h.lastForgotten, err = getNumber(db, lastForgottenKey); err != nil {
		return nil, err
	}
	if err := undoBulk(db); err != nil {
		return nil, err
	}
	if garbage, err = l.readLog(db); err != nil {
		return nil, err
	}
	h.shared, err = readShared(db, h.rev)
	return garbage, err
}

// readLog adds every record of the log to the index. It returns the versions that an interrupted
// compaction left behind.
func (l *loader) readLog(db *pebble.DB) ([]version, error) {
	iter, err := db.NewIter(&pebble.IterOptions{
		LowerBound: []byte{logPrefix}, UpperBound: []byte{logPrefix + 1},
	})
	if err != nil {
		return nil, err
	}
	for ok := iter.First(); ok; ok = iter.Next() {
		if err := l.addRecord(iter); err != nil {
			return nil, errors.Join(err, iter.Close())
		}
	}
	if err := errors.Join(iter.Error(), iter.Close()); err != nil {
		return nil, err
	}
	return l.sweep(), nil
}

func (l *loader) addRecord(iter *pebble.Iterator) error {
	value, err := iter.ValueAndErr()
	if err != nil {
		return err
	}
	rec, err := crdt.DecodeRecord(value)
	if err != nil {
		return err
	}
	if !bytes.Equal(iter.Key(), numberKey(logPrefix, int64(rec.Mod))) {
		return fmt.Errorf("record of revision %d is at key %x", rec.Mod, iter.Key())
	}
	l.records++
	if classOf(rec.Key).replicated {
		l.head.addSeen(l.head.beyond, rec)
	}
	v := newVersion(rec, classOf(rec.Key).onDisk(), rec.CreatedAt())
	if v.deleted {
		alive, _ := l.head.get(rec.Key)
		v.silent = alive == nil && v.rev > l.head.floor
	}
	if v.joined {
		l.seen[v.rev] = rec.Seen()
	}
	l.head.add(bytes.Clone(rec.Key), v)
	l.rev = max(l.rev, rec.Mod)
	l.clock.High = max(l.clock.High, rec.Latest())
	if rec.Dot.Origin == l.head.included.own.Origin {
		l.seq = max(l.seq, rec.Dot.Seq)
	}
	return nil
}

// sweep removes the versions that no read at or after the floor needs from the index and the
// history.
func (l *loader) sweep() []version {
	compacted := l.head.compacted
	garbage, _ := l.head.trim(l.head.floor, len(l.head.history), func(v *version) {
		compacted.Note(v.dot)
		compacted.Join(l.seen[v.rev])
	})
	l.head.items.Ascend(func(it *item) bool {
		if v := it.newest(); v.deleted {
			l.tombstones.add(tombstone{rev: v.rev, key: it.key}, classOf(it.key))
		}
		return true
	})
	l.tombstones.sort()
	// Copy the history to free the trimmed part of its array.
	l.head.history = append([]entry(nil), l.head.history...)
	return garbage
}
