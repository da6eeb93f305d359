package store

import "sync"

// delayedReplies tracks writes that are durable and visible but not answered yet, because peers
// should receive them first. See Config.DelayReply.
type delayedReplies struct {
	mu      sync.Mutex
	waiting map[*delayedBatch]struct{}
	closed  bool
}

// delayedBatch holds the waiting requests of one batch.
type delayedBatch struct {
	owner *delayedReplies
	reqs  []*request
}

// reply answers the requests of a visible batch. Requests whose changes should reach peers first
// are passed to Config.DelayReply.
func (s *Store) reply(b *batch) {
	if s.cfg.DelayReply == nil || len(b.view.shared.terms) > 0 { // in a term, a peer had the changes before they became visible
		b.answer(nil)
		return
	}
	pending := &delayedBatch{owner: &s.delayed}
	for _, r := range b.reqs {
		if r.needsPeer && r.err == nil {
			pending.reqs = append(pending.reqs, r)
		} else {
			close(r.done)
		}
	}
	if len(pending.reqs) > 0 && s.delayed.add(pending) {
		s.cfg.DelayReply(b.view.rev, pending.release)
	}
}

func (d *delayedReplies) add(pending *delayedBatch) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.closed {
		pending.answer()
		return false
	}
	if d.waiting == nil {
		d.waiting = make(map[*delayedBatch]struct{})
	}
	d.waiting[pending] = struct{}{}
	return true
}

// release answers the requests. Later calls do nothing.
func (pending *delayedBatch) release() {
	pending.owner.mu.Lock()
	defer pending.owner.mu.Unlock()
	if _, ok := pending.owner.waiting[pending]; ok {
		delete(pending.owner.waiting, pending)
		pending.answer()
	}
}

func (pending *delayedBatch) answer() {
	for _, r := range pending.reqs {
		close(r.done)
	}
}

// releaseAll answers all waiting requests, and future ones immediately.
func (d *delayedReplies) releaseAll() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.closed = true
	for pending := range d.waiting {
		pending.answer()
	}
	d.waiting = nil
}
