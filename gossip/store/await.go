package store

import (
	"context"
	"sync"
)

// visibleSignal wakes goroutines that wait for new revisions to become visible.
type visibleSignal struct {
	mu   sync.Mutex
	next chan struct{} // closed when a batch becomes visible; nil if nobody waits
}

func (w *visibleSignal) fire() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.next != nil {
		close(w.next)
		w.next = nil
	}
}

func (w *visibleSignal) wait() <-chan struct{} {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.next == nil {
		w.next = make(chan struct{})
	}
	return w.next
}

// Changed returns a channel that is closed when the next batch becomes visible.
func (s *Store) Changed() <-chan struct{} { return s.shown.wait() }

// Await waits until a revision is visible.
func (s *Store) Await(ctx context.Context, revision int64) error {
	for {
		more := s.shown.wait()
		if s.Revision() >= revision {
			return nil
		}
		select {
		case <-more:
		case <-ctx.Done():
			return ctx.Err()
		case <-s.stop:
			return ErrClosed
		}
	}
}
