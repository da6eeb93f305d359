package store

import "sync"

// delayedReplies tracks writes that are durable and visible but not answered yet, because peers
// should receive them first. See Config.Hold.
type holds struct {
	mu     sync.Mutex
	held   map[*held]struct{}
	closed bool
}

// delayedBatch holds the waiting requests of one batch.
type held struct {
	holds *holds
	reqs  []*request
}

// reply answers the requests of a visible batch. Requests whose changes should reach peers first
// are passed to Config.Hold.
func (s *Store) settle(b *batch) {
	if s.cfg.Hold == nil || len(b.view.shared.terms) > 0 { // in a term, a peer had the changes before they became visible
		b.answer(nil)
		return
	}
	h := &held{holds: &s.holds}
	for _, r := range b.reqs {
		if r.hold && r.err == nil {
			h.reqs = append(h.reqs, r)
		} else {
			close(r.done)
		}
	}
	if len(h.reqs) > 0 && s.holds.add(h) {
		s.cfg.Hold(b.view.rev, h.release)
	}
}

func (hs *holds) add(h *held) bool {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	if hs.closed {
		h.answer()
		return false
	}
	if hs.held == nil {
		hs.held = make(map[*held]struct{})
	}
	hs.held[h] = struct{}{}
	return true
}

// release answers the requests. Later calls do nothing.
func (h *held) release() {
	h.holds.mu.Lock()
	defer h.holds.mu.Unlock()
	if _, ok := h.holds.held[h]; ok {
		delete(h.holds.held, h)
		h.answer()
	}
}

func (h *held) answer() {
	for _, r := range h.reqs {
		close(r.done)
	}
}

// releaseAll answers all waiting requests, and future ones immediately.
func (hs *holds) releaseAll() {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	hs.closed = true
	for h := range hs.held {
		h.answer()
	}
	hs.held = nil
}
