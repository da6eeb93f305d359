package history

import "time"

// maxGraceLeases limits the grace period after a pause, in leases. Below the limit, the grace
// period is as long as the pause, because little can have changed during a short one.
const maxGraceLeases = 8

// detectPauseLocked records that this node is running, and detects a pause longer than a lease,
// such as a suspended machine or a stopped process. After such a pause the others may have
// continued without this node, and its view of them is out of date.
func (h *History) detectPauseLocked(now time.Time) {
	// Use both clocks: the monotonic clock stops during suspend, and the wall clock can be set.
	gap := max(now.Sub(h.ran), now.Round(0).Sub(h.ran.Round(0)))
	h.ran = now
	if gap <= h.cfg.Lease {
		return
	}
	h.resumed, h.graceUntil = now, now.Add(min(gap, maxGraceLeases*h.cfg.Lease))
	for _, f := range h.followers {
		f.lease, f.heard, f.since = now.Add(-h.cfg.Lease), now.Add(-h.cfg.Lease), now
	}
}

// watchPauses detects pauses even if nothing else calls detectPauseLocked.
func (h *History) watchPauses(stop <-chan struct{}) {
	tick := time.NewTicker(h.cfg.Lease / 8)
	defer tick.Stop()
	for {
		select {
		case <-stop:
			return
		case <-tick.C:
			h.mu.Lock()
			h.detectPauseLocked(time.Now())
			h.mu.Unlock()
		}
	}
}

// justResumed reports whether this node is in the grace period after a pause. During that period it
// treats no member as dead without querying it first.
func (h *History) justResumed() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.detectPauseLocked(time.Now())
	return time.Now().Before(h.graceUntil)
}
