package store

import (
	"cmp"
	"slices"
	"time"

	"github.com/mootkube/moot/gossip/crdt"
)

// eventTombstoneKeep limits how long tombstones of Events are kept. There are many, and an Event
// whose delete was missed expires anyway.
const eventTombstoneKeep = 10 * time.Minute

// tombstones queues the tombstones of replicated keys for removal. A tombstone stays in the index
// and the log until all members have it, or until it is old and no absent member may need it.
//
// There is one queue per class, oldest first, and one for tombstones of Leases that were recovered
// from disk. Some entries have been replaced since. The oldest entry that must stay blocks its
// queue. Two kinds wait separately: uncovered holds tombstones of changes that the version vector
// does not cover yet, and forAbsent holds those that an absent member may need.
type tombstones struct {
	durable, memory, events, recovered, uncovered, forAbsent []tombstone

	stable     *crdt.Vector // the value when forAbsent was last requeued
	away       Away
	knownUntil crdt.Timestamp // absent members do not know objects created after this time
}

type tombstone struct {
	rev int64
	key []byte
}

func (g *tombstones) add(it tombstone, cls class) {
	switch {
	case cls.durable:
		g.durable = append(g.durable, it)
	case cls.evicted:
		g.events = append(g.events, it)
	default:
		g.memory = append(g.memory, it)
	}
}

// requeueUncovered queues the uncovered tombstones for another check.
func (g *tombstones) requeueUncovered() {
	g.durable = append(g.durable, g.uncovered...)
	g.uncovered = nil
	g.sort()
}

// requeueForAbsent queues the tombstones kept for absent members for another check if stable or
// away has changed. newest is the timestamp of the newest change.
func (g *tombstones) requeueForAbsent(stable *crdt.Vector, away Away, newest crdt.Timestamp) {
	if stable == g.stable && away == g.away {
		return
	}
	if away != g.away {
		g.knownUntil = newest
	}
	g.stable, g.away = stable, away
	if len(g.forAbsent) > 0 {
		g.durable, g.forAbsent = append(g.durable, g.forAbsent...), nil
		g.sort()
	}
}

// sort puts the oldest first.
func (g *tombstones) sort() {
	for _, queue := range [][]tombstone{g.durable, g.memory, g.events} {
		slices.SortFunc(queue, func(a, b tombstone) int { return cmp.Compare(a.rev, b.rev) })
	}
}

// SetStable sets the changes that all known members include. Their tombstones may be removed. A
// node without peers passes a vector that covers all its own changes.
func (s *Store) SetStable(v crdt.Vector) {
	v = v.Clone()
	s.stable.Store(&v)
	s.nudgeCommitter()
}

// Away says whether members are absent.
type Away int32

// A tombstone is kept until the absent members that may know the object are back. Otherwise the
// object would come back with them.
const (
	JustAway   Away = iota // some are absent and may still learn of new objects
	LongAway               // some are absent and will not learn of new objects
	NobodyAway             // all members are up to date, or about to be
)

// SetAway says whether members are absent. Until it is called, the store assumes [JustAway] and
// keeps all tombstones that a member may lack.
func (s *Store) SetAway(a Away) {
	if Away(s.away.Swap(int32(a))) != a {
		s.nudgeCommitter()
	}
}

// purgeBatch is the number of tombstones checked per queue in one call.
const purgeBatch = 2048

// purgeTombstones removes a limited number of tombstones that nobody needs.
func (c *committer) purgeTombstones() {
	now := c.store.cfg.Now()
	if checkClock(now) != nil {
		return // their age is unknown
	}
	n := c.head.items.Len()
	g, keep := &c.tombstones, c.store.cfg.TombstoneKeep
	g.requeueForAbsent(c.store.stable.Load(), Away(c.store.away.Load()), c.clock.High)
	g.durable = c.purgeQueue(g.durable, now.Add(-keep))
	g.memory = c.purgeQueue(g.memory, now.Add(-keep))
	g.recovered = c.purgeQueue(g.recovered, now.Add(-keep))
	g.events = c.purgeQueue(g.events, now.Add(-eventTombstoneKeep))
	c.stale = c.stale || c.head.items.Len() < n
}

// purgeQueue removes tombstones from the front of the queue if all peers have them or they are from
// before old. It returns the rest of the queue.
func (c *committer) purgeQueue(queue []tombstone, old time.Time) []tombstone {
	trimmed := min(c.store.pins.trimmedTo(), c.head.floor)
	if history := c.head.history; len(history) > 0 {
		// The history is trimmed in steps. A peer that continues from it must still find the
		// delete.
		trimmed = min(trimmed, history[0].rev)
	}
	forgotten := c.head.forgotten
	var garbage []version
	var keys [][]byte
	noted := false
	for range purgeBatch {
		if len(queue) == 0 || queue[0].rev >= trimmed {
			break
		}
		it, ok := c.head.items.Get(&item{key: queue[0].key})
		if ok && it.newest().rev == queue[0].rev {
			v := it.newest()
			seen, free := c.tombstoneVector(it.key, v)
			if !free && crdt.Revision(v.rev).Time().After(old) {
				break
			}
			durable := classOf(it.key).durable
			needed, unknown := c.neededByAbsent(v, durable && !free)
			switch {
			case needed:
				c.tombstones.forAbsent = append(c.tombstones.forAbsent, queue[0])
				queue = queue[1:]
				continue
			case durable && c.isUncovered(it.key, v, seen):
				c.tombstones.uncovered = append(c.tombstones.uncovered, queue[0])
				queue = queue[1:]
				continue
			case durable && !unknown:
				if !noted {
					forgotten, noted = forgotten.Clone(), true
				}
				forgotten.Join(seen)
				c.head.lastForgotten = max(c.head.lastForgotten, v.rev)
			}
			garbage = append(garbage, it.versions...)
			keys = append(keys, it.key)
			c.head.remove(it)
		}
		queue = queue[1:]
	}
	// Set this first: the vector must reach the disk no later than the removal of the tombstones.
	c.head.forgotten = forgotten
	c.collect(garbage)
	c.dropHolders(keys)
	return queue
}

// neededByAbsent reports whether an absent member may know the deleted object (needed), or whether
// the absent members cannot know it (unknown). Both are false if nobody is absent or lacked is
// false.
func (c *committer) neededByAbsent(v *version, lacked bool) (needed, unknown bool) {
	g := &c.tombstones
	if g.away == NobodyAway || !lacked {
		return false, false
	}
	known := g.away == JustAway || v.recreated || v.createdAt <= g.knownUntil
	return known, !known
}

// tombstoneVector returns the changes that a peer must have to know the tombstone, and reports
// whether all peers have them.
func (c *committer) tombstoneVector(key []byte, v *version) (crdt.Vector, bool) {
	seen := crdt.Vector{v.dot.Origin: v.dot.Seq}
	if v.joined {
		seen = c.storedRecord(key, v).Seen()
	}
	stable := c.store.stable.Load()
	return seen, stable != nil && stable.Includes(seen)
}

// isUncovered reports whether a tombstone contains changes that the version vector does not cover.
// If their origin was lost in the middle of a frame, no vector will ever cover them. Recording them
// as forgotten would make all members reject each other. Recording none or only some would let an
// absent replica bring the deleted object back. seen is the result of tombstoneVector.
func (c *committer) isUncovered(key []byte, v *version, seen crdt.Vector) bool {
	vv := &c.head.included
	return !vv.includes(seen) || len(c.head.beyond) > 0 && !vv.includes(durableOrigins(c.storedRecord(key, v).Seen()))
}
