package sched

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// ErrPaused ends a tenure whose process was paused for longer than Config.MaxPause.
var ErrPaused = errors.New("this process was paused for too long to remain the leader")

// ticksPerPause is how often the clock is read within the longest allowed pause.
const ticksPerPause = 10

// watchdog detects that this process was paused. It ticks regularly, and expires for good when two
// ticks are too far apart. Time in system suspend counts as a pause.
type watchdog struct {
	limit   time.Duration
	clock   func() (time.Duration, error)
	last    atomic.Int64 // time of the last tick, by clock
	stopped atomic.Bool
}

func newWatchdog(limit time.Duration) (*watchdog, error) {
	p := &watchdog{limit: limit, clock: sinceBoot}
	now, err := p.clock()
	if err != nil {
		return nil, err
	}
	p.last.Store(int64(now))
	return p, nil
}

// sinceBoot is a monotonic clock that also runs during suspend.
func sinceBoot() (time.Duration, error) {
	var ts unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &ts); err != nil {
		return 0, fmt.Errorf("read clock: %w", err)
	}
	return time.Duration(ts.Nano()), nil
}

// run ticks until ctx ends, and then returns nil. It returns ErrPaused if the watchdog expires.
func (p *watchdog) run(ctx context.Context) error {
	ticker := time.NewTicker(p.limit / ticksPerPause)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-ticker.C:
		}
		if !p.healthy() {
			return ErrPaused
		}
		if now, err := p.clock(); err == nil {
			p.last.Store(int64(now))
		}
	}
}

// healthy reports whether the watchdog has not expired. Any goroutine may call it. Once false it
// stays false, so a goroutine that resumes after the next tick still sees the pause.
func (p *watchdog) healthy() bool {
	now, err := p.clock()
	if err != nil || now-time.Duration(p.last.Load()) > p.limit {
		p.stopped.Store(true)
	}
	return !p.stopped.Load()
}

// Pauses remembers, across tenures, when this process was last paused for longer than a limit. Create
// it with [WatchPauses].
type Pauses struct {
	limit time.Duration
	clock func() (time.Duration, error)

	mu    sync.Mutex
	last  time.Duration // when the process was last seen running, by clock
	awake time.Time     // the end of the last pause; zero: there was none
}

// WatchPauses returns a detector for pauses longer than limit. The caller must run [Pauses.Run].
func WatchPauses(limit time.Duration) (*Pauses, error) {
	now, err := sinceBoot()
	if err != nil {
		return nil, err
	}
	return &Pauses{limit: limit, clock: sinceBoot, last: now}, nil
}

// Run watches until ctx ends.
func (p *Pauses) Run(ctx context.Context) {
	ticker := time.NewTicker(p.limit / ticksPerPause)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
			p.Awake()
		}
	}
}

// Awake returns when the process resumed after the last pause, or zero if there was none. It checks
// the clock itself, so it is correct even if Run has not resumed yet.
func (p *Pauses) Awake() time.Time {
	p.mu.Lock()
	defer p.mu.Unlock()
	now, err := p.clock()
	if err != nil {
		return p.awake
	}
	if now-p.last > p.limit {
		p.awake = time.Now()
	}
	p.last = now
	return p.awake
}
