package store

import (
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/store/disk"
)

const (
	// aheadReserve is the size of a reservation while revisions are ahead of the wall clock:
	// 100,000 revisions. It is small because a power loss skips the reservation, and a reboot loop
	// must not push revisions far into the future.
	aheadReserve = time.Second
	// sequenceReserve is the number of sequence numbers reserved at a time.
	sequenceReserve = 4096
)

// ceiling is the reservation on disk: no higher revision or sequence number has ever been issued.
type ceiling struct {
	rev crdt.Revision
	seq uint64
}

func encodeCeiling(c ceiling) []byte {
	b := protowire.AppendFixed64(make([]byte, 0, 16), uint64(c.rev))
	return protowire.AppendFixed64(b, c.seq)
}

func decodeCeiling(b []byte) (ceiling, error) {
	if len(b) != 16 {
		return ceiling{}, fmt.Errorf("decode ceiling: %d bytes, want 16", len(b))
	}
	return ceiling{
		rev: crdt.Revision(binary.LittleEndian.Uint64(b)),
		seq: binary.LittleEndian.Uint64(b[8:]),
	}, nil
}

// readCeiling returns the previous run's reservation.
func readCeiling(db *pebble.DB) (ceiling, error) {
	b, err := getBytes(db, ceilingKey)
	if err != nil || b == nil {
		return ceiling{}, err
	}
	c, err := decodeCeiling(b)
	if !plausibleRevision(c.rev) {
		c.rev = 0 // reserved with a wrong clock; the log has the issued revisions
	}
	return c, err
}

// covers reports whether rev and seq may be issued.
func (c ceiling) covers(rev crdt.Revision, seq uint64) bool {
	return rev <= c.rev && seq <= c.seq
}

// ranUntil returns a time at which the store that made this reservation was still running.
func (c ceiling) ranUntil(reserve time.Duration) time.Time { return c.rev.Add(-reserve).Time() }

// raise returns the next ceiling, given the last issued rev and seq.
//
// While revisions follow the wall clock, the ceiling is a full reserve ahead of it, so memory-only
// traffic needs only one small write per reserve. After a power loss revisions continue at the
// ceiling, ahead of the clock. Reservations are small until the clock catches up.
func (c ceiling) raise(rev crdt.Revision, seq uint64, now time.Time, reserve time.Duration) ceiling {
	next := ceiling{rev: max(c.rev, rev), seq: max(c.seq, seq+sequenceReserve)}
	if farAhead(rev, now, reserve) {
		next.rev = max(next.rev, rev.Add(aheadReserve))
	} else {
		next.rev = max(next.rev, crdt.RevisionAt(now, rev.Node()).Add(reserve))
	}
	return next
}

// low reports whether less than half a reserve is left above rev and seq, so
// that the next batch that goes to disk anyway should raise the ceiling.
func (c ceiling) low(rev crdt.Revision, seq uint64, now time.Time, reserve time.Duration) bool {
	if farAhead(rev, now, reserve) {
		reserve = aheadReserve
	}
	return c.rev < rev.Add(reserve/2) || c.seq < seq+sequenceReserve/2
}

// farAhead reports whether revisions are further ahead of the local clock than a difference from
// the leader's clock would explain.
func farAhead(rev crdt.Revision, now time.Time, reserve time.Duration) bool {
	return rev.Time().Sub(now) > reserve/2
}

// reserve makes sure that the reservation on disk covers the batch's revisions and sequence
// numbers. It must be on disk first, because followers receive the batch before it is synced here.
func (c *committer) reserve(b *batch) error {
	uptime := c.store.cfg.uptime()
	c.issued = max(c.issued, c.rev)
	covered := c.reserved.covers(c.issued, c.seq) && c.uptimeBound.covers(c.issued, uptime)
	if covered {
		if b.disk != nil && c.reserved.low(c.issued, c.seq, c.now, c.store.cfg.RevisionReserve) {
			c.raise(b.disk, c.now, uptime)
		}
		return nil
	}
	more := c.store.db.NewBatch()
	c.raise(more, c.now, uptime)
	err := c.store.timeDisk(func() error { return more.Commit(pebble.Sync) })
	if err = errors.Join(err, more.Close()); err != nil {
		return fmt.Errorf("reserve revisions: %s", disk.OneLine(err.Error()))
	}
	return nil
}

// raise adds a higher reservation to b.
func (c *committer) raise(b *pebble.Batch, now time.Time, uptime time.Duration) {
	cfg := &c.store.cfg
	c.reserved = c.reserved.raise(c.issued, c.seq, now, cfg.RevisionReserve)
	c.uptimeBound = c.uptimeBound.next(c.issued, crdt.RevisionAt(now, c.node), cfg.Boot, uptime)
	c.uptimeBound.ceiling = c.reserved.rev
	c.must(b.Set(ceilingKey, encodeCeiling(c.reserved), nil))
	c.must(b.Set(uptimeBoundKey, c.uptimeBound.encode(), nil))
}
