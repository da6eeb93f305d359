package store

import (
	"fmt"
	"time"

	"github.com/mootkube/moot/gossip/crdt"
)

// checkClock rejects a time too late to be encoded in a revision. A change written at such a time
// would look like corruption, and no revisions would be left after it.
//
// A time before the first revision is also wrong, but harmless: revisions and timestamps continue
// from the last ones.
func checkClock(now time.Time) error {
	if now.Before(crdt.LastTime) {
		return nil
	}
	return fmt.Errorf("%w: it shows %s; writes are refused until it is corrected, for example with `timedatectl set-ntp true`",
		ErrClock, now.UTC().Format(time.DateTime))
}

// plausibleRevision reports whether a revision's time is in the valid range or shortly after it.
func plausibleRevision(r crdt.Revision) bool {
	return r >= 0 && r.Time().Before(crdt.LastTime.AddDate(1, 0, 0))
}

// readClock reads the clock for a new batch. It logs when the clock becomes invalid and when it
// becomes valid again.
func (c *committer) readClock() {
	before := c.wrongClock
	c.now = c.store.cfg.Now()
	c.wrongClock = checkClock(c.now)
	switch {
	case before == nil && c.wrongClock != nil:
		c.store.cfg.Log.Error("writes are refused", "err", c.wrongClock)
	case before != nil && c.wrongClock == nil:
		c.store.cfg.Log.Info("clock is valid again, accepting writes")
	}
}

// atLeast returns now, or a lower bound of the real time if that is later. The bound is the newest
// timestamp that the store had when it was opened, plus the time since. After a power loss,
// machines without a hardware clock start with times that are hours apart. Without the bound they
// would reject each other's changes until they reach a time server.
//
// If the result is still impossibly early, as on a new machine without a hardware clock, this node
// cannot judge other clocks and accepts every valid time.
func (s *Store) atLeast(now time.Time) time.Time {
	if then := s.reached.Add(now.Sub(s.opened)); then.After(now) {
		now = then
	}
	if now.Before(crdt.FirstTime) {
		return crdt.LastTime.Add(-s.cfg.MaxDrift)
	}
	return now
}
