package join

import (
	"sync"
	"time"
)

const (
	attemptBurst = 10              // burst per address
	attemptEvery = 2 * time.Second // rate after the burst
	maxSources   = 1024            // at this size, idle sources are dropped; if none is idle, new ones are refused
	burstWindow  = attemptBurst * attemptEvery
)

// limiter limits join attempts per source address. Nobody can guess a 128-bit secret, but attempts
// cause work and log lines.
type limiter struct {
	mu      sync.Mutex
	sources map[string]bucket
}

// bucket holds the time until which a source has used up its attempts.
type bucket struct{ until time.Time }

func newLimiter() *limiter { return &limiter{sources: map[string]bucket{}} }

func (l *limiter) allow(source string, now time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	b, known := l.sources[source]
	if !known && len(l.sources) >= maxSources && !l.forget(now) {
		return false
	}
	if b.until.Before(now) {
		b.until = now
	}
	if b.until.Sub(now) >= burstWindow {
		return false
	}
	b.until = b.until.Add(attemptEvery)
	l.sources[source] = b
	return true
}

// forget drops the sources whose limit has reset. It reports whether there is room for another.
func (l *limiter) forget(now time.Time) bool {
	for source, b := range l.sources {
		if !b.until.After(now) {
			delete(l.sources, source)
		}
	}
	return len(l.sources) < maxSources
}

// throttle allows one event per interval and counts the others.
type throttle struct {
	every time.Duration

	mu      sync.Mutex
	last    time.Time
	skipped int
}

func (t *throttle) allow(now time.Time) (skipped int, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.last.IsZero() && now.Sub(t.last) < t.every && !now.Before(t.last) {
		t.skipped++
		return 0, false
	}
	skipped, t.skipped, t.last = t.skipped, 0, now
	return skipped, true
}
