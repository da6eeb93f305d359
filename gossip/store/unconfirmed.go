package store

import (
	"math"
	"sync"

	"github.com/mootkube/moot/gossip/term"
)

// unconfirmed delays batches that are on disk until they are confirmed, which means that another
// member of the term has them too. A change that only this node has may be lost with the node, so
// nobody may see it. Batches become visible in order.
//
// Outside a term, batches pass without delay.
type unconfirmed struct {
	show func(*batch)

	mu        sync.Mutex
	term      term.ID // zero: no confirmation is needed
	confirmed int64
	waiting   []*batch
	counts    Confirmed
}

// Confirmed counts the writes that were answered in a term.
type Confirmed struct {
	Peer  uint64 // another member had it on disk
	Alone uint64 // the term had no other member
}

// Confirmed returns the counts since the store was opened.
func (s *Store) Confirmed() Confirmed {
	s.unseen.mu.Lock()
	defer s.unseen.mu.Unlock()
	return s.unseen.counts
}

// add makes the batch visible as soon as it is confirmed.
func (u *unconfirmed) add(b *batch) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.waiting = append(u.waiting, b)
	u.showLocked()
}

// confirm makes the waiting batches up to revision visible if id is still the current term.
func (u *unconfirmed) confirm(id term.ID, revision int64) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if id == u.term && revision > u.confirmed {
		u.confirmed = revision
		u.showLocked()
	}
}

// begin starts a term in which nothing after the visible revision is confirmed yet. If abandon is
// set, the waiting batches are not part of the term's history and are dropped.
func (u *unconfirmed) begin(id term.ID, shown int64, abandon bool) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.term, u.confirmed = id, shown
	if !abandon {
		return
	}
	for _, b := range u.waiting {
		b.answer(ErrUnknownOutcome)
	}
	u.waiting = nil
}

func (u *unconfirmed) showLocked() {
	for len(u.waiting) > 0 && (u.term.IsZero() || u.waiting[0].view.rev <= u.confirmed) {
		b := u.waiting[0]
		u.waiting = u.waiting[1:]
		for _, r := range b.reqs {
			switch {
			case !r.needsPeer || u.term.IsZero():
			case u.confirmed == math.MaxInt64:
				u.counts.Alone++
			default:
				u.counts.Peer++
			}
		}
		u.show(b)
	}
}

// Confirm says that enough members of the term have all changes up to revision on disk. It does
// nothing if another term has started.
func (s *Store) Confirm(id term.ID, revision int64) { s.unseen.confirm(id, revision) }
