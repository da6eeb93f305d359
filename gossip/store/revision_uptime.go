package store

import (
	"encoding/binary"
	"fmt"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/mootkube/moot/gossip/crdt"
)

// With the ceiling alone, revisions would continue an hour ahead of the clock after a crash.
// Usually only the process crashed. Revisions are issued no faster than time passes, so the
// machine's uptime gives a much lower bound.

// uptimeBound limits the revisions issued since it was saved, during one boot of the machine: at
// any uptime, no revision is higher than upTo(uptime). Before the store exceeds it, because the
// clock was set or writes are very frequent, it saves a new bound.
type uptimeBound struct {
	boot    string // empty: no bound
	uptime  time.Duration
	rev     crdt.Revision // the highest revision allowed at that uptime
	ceiling crdt.Revision // the ceiling that was saved with it
}

func (p uptimeBound) upTo(uptime time.Duration) crdt.Revision { return p.rev.Add(uptime - p.uptime) }

// covers reports whether a revision may be issued at an uptime.
func (p uptimeBound) covers(rev crdt.Revision, uptime time.Duration) bool {
	return p.boot == "" || rev <= p.upTo(uptime)
}

// next returns the bound from uptime on, given the last issued revision and the clock's revision.
// It adds some slack, which a crash skips. If the old bound is still sufficient, the new one is no
// higher.
func (p uptimeBound) next(issued, clock crdt.Revision, boot string, uptime time.Duration) uptimeBound {
	next := uptimeBound{boot: boot, uptime: uptime, rev: max(clock.Add(aheadReserve), issued.Add(aheadReserve/10))}
	if p.boot == boot && p.covers(max(issued, clock), uptime) {
		next.rev = min(next.rev, p.upTo(uptime))
	}
	return next
}

// lastIssued returns the highest revision that can have been issued before a start, given the
// ceiling. The bound does not apply after a reboot, because the length of the previous boot is
// unknown. It also does not apply if a version that saves no bound has raised the ceiling.
func (p uptimeBound) lastIssued(reserved crdt.Revision, boot string, uptime time.Duration) crdt.Revision {
	if boot == "" || p.boot != boot || p.ceiling != reserved {
		return reserved
	}
	return min(reserved, p.upTo(uptime))
}

// lastIssued returns the highest revision that can have been issued before this start, and the
// bound it used. A disk that may be older (restored or copied) may lack the latest bound.
func (s *Store) lastIssued(reserved crdt.Revision, older bool) (crdt.Revision, uptimeBound, error) {
	if older {
		return reserved, uptimeBound{}, nil
	}
	p, err := readUptimeBound(s.db)
	return p.lastIssued(reserved, s.cfg.Boot, s.started), p, err
}

func (p uptimeBound) encode() []byte {
	b := binary.BigEndian.AppendUint64(make([]byte, 0, 24+len(p.boot)), uint64(p.ceiling))
	b = binary.BigEndian.AppendUint64(b, uint64(p.rev))
	b = binary.BigEndian.AppendUint64(b, uint64(p.uptime))
	return append(b, p.boot...)
}

// readUptimeBound reads the saved bound. The zero value limits nothing.
func readUptimeBound(db *pebble.DB) (uptimeBound, error) {
	b, err := getBytes(db, uptimeBoundKey)
	if err != nil || b == nil {
		return uptimeBound{}, err
	}
	if len(b) < 24 {
		return uptimeBound{}, fmt.Errorf("read uptime bound of revisions: %d bytes, want 24 or more", len(b))
	}
	return uptimeBound{
		ceiling: crdt.Revision(binary.BigEndian.Uint64(b)),
		rev:     crdt.Revision(binary.BigEndian.Uint64(b[8:])),
		uptime:  time.Duration(binary.BigEndian.Uint64(b[16:])),
		boot:    string(b[24:]),
	}, nil
}
