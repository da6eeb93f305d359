// Package wake provides coalescing wake-up signals. A signal carries no data: the reader reads the
// current state after each wake-up.
package wake

import "sync"

// Signal wakes one reader. It buffers one wake-up.
type Signal chan struct{}

// New returns a signal.
func New() Signal { return make(Signal, 1) }

// Fire wakes the reader, now or at its next receive. It never blocks.
func (s Signal) Fire() {
	select {
	case s <- struct{}{}:
	default:
	}
}

// All wakes any number of readers. The zero value is ready to use.
type All struct {
	mu  sync.Mutex
	all map[Signal]struct{}
}

// Add returns a signal that fires until cancel is called.
func (a *All) Add() (s Signal, cancel func()) {
	s = New()
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.all == nil {
		a.all = make(map[Signal]struct{})
	}
	a.all[s] = struct{}{}
	return s, func() {
		a.mu.Lock()
		defer a.mu.Unlock()
		delete(a.all, s)
	}
}

// Fire wakes all readers.
func (a *All) Fire() {
	a.mu.Lock()
	defer a.mu.Unlock()
	for s := range a.all {
		s.Fire()
	}
}
