package exchange

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/mootkube/moot/gossip/wake"
)

// Counts reports how local writes were acknowledged.
type Counts struct {
	Peer       uint64 `json:"peer"`       // confirmed by a peer
	Alone      uint64 `json:"alone"`      // local only: no peer was live, or all live peers were slow
	TimedOut   uint64 `json:"timedOut"`   // local only: no live peer answered in time
	PassedOver uint64 `json:"passedOver"` // how often a live peer was marked as slow
}

// Acks delays the response to a local write until a peer has the write on disk. A write waits only
// for the first live peer, and at most for a fixed time. It does not wait if no peer is live. A
// peer that lets a write time out is skipped until it has caught up.
type Acks struct {
	wait time.Duration
	news wake.Signal

	mu      sync.Mutex
	closed  bool
	waiting []waitingWrite // sorted by revision and by deadline
	peers   map[string]*peerState
	counts  Counts
}

type waitingWrite struct {
	rev      int64
	deadline time.Time
	release  func()
}

// peerState tracks a peer that streams changes from this node.
type peerState struct {
	streams   int
	acked     int64
	live      bool
	slow      bool // skipped until acked reaches catchUpTo
	catchUpTo int64
}

func newAcks(wait time.Duration) *Acks {
	return &Acks{wait: wait, news: wake.New(), peers: make(map[string]*peerState)}
}

// AfterAck calls release once revision rev is acknowledged or is no longer worth waiting for.
func (q *Acks) AfterAck(rev int64, release func()) {
	q.mu.Lock()
	switch {
	case q.closed || !q.waitableLocked():
		q.counts.Alone++
	case q.maxAckedLocked() >= rev:
		q.counts.Peer++
	default:
		q.waiting = append(q.waiting, waitingWrite{rev: rev, deadline: time.Now().Add(q.wait), release: release})
		if len(q.waiting) == 1 {
			q.news.Fire()
		}
		release = nil
	}
	q.mu.Unlock()
	if release != nil {
		release()
	}
}

// waitableLocked reports whether some peer is worth waiting for.
func (q *Acks) waitableLocked() bool {
	for _, p := range q.peers {
		if p.streams > 0 && p.live && !p.slow {
			return true
		}
	}
	return false
}

// maxAckedLocked returns the newest revision that any peer has on disk.
func (q *Acks) maxAckedLocked() int64 {
	best := int64(0)
	for _, p := range q.peers {
		best = max(best, p.acked)
	}
	return best
}

// attach registers a stream to a peer until detach is called.
func (q *Acks) attach(name string) (detach func()) {
	q.mu.Lock()
	defer q.mu.Unlock()
	p, ok := q.peers[name]
	if !ok {
		p = &peerState{live: true}
		q.peers[name] = p
	}
	p.streams++
	return func() {
		q.mu.Lock()
		if p.streams--; p.streams == 0 {
			delete(q.peers, name)
		}
		release := q.releaseIfAloneLocked()
		q.mu.Unlock()
		release()
	}
}

// SetLive sets which peers are live.
func (q *Acks) SetLive(live map[string]bool) {
	q.mu.Lock()
	for name, p := range q.peers {
		p.live = live[name]
	}
	release := q.releaseIfAloneLocked()
	q.mu.Unlock()
	release()
}

// ack records that a peer has everything up to rev on disk.
func (q *Acks) ack(name string, rev int64) {
	q.mu.Lock()
	p, ok := q.peers[name]
	if !ok || rev <= p.acked {
		q.mu.Unlock()
		return
	}
	p.acked = rev
	if p.slow && rev >= p.catchUpTo {
		p.slow = false
	}
	n := 0
	for n < len(q.waiting) && q.waiting[n].rev <= rev {
		n++
	}
	q.counts.Peer += uint64(n)
	release := q.takeLocked(n)
	q.mu.Unlock()
	release()
}

// releaseIfAloneLocked removes all waiting writes if no peer is worth waiting for.
func (q *Acks) releaseIfAloneLocked() (release func()) {
	if len(q.waiting) == 0 || q.waitableLocked() {
		return func() {}
	}
	q.counts.Alone += uint64(len(q.waiting))
	return q.takeLocked(len(q.waiting))
}

// takeLocked removes the first n writes from the queue. The caller must call release after
// unlocking.
func (q *Acks) takeLocked(n int) (release func()) {
	if n == 0 {
		return func() {}
	}
	taken := slices.Clone(q.waiting[:n]) // copied, because Delete clears the elements
	q.waiting = slices.Delete(q.waiting, 0, n)
	return func() {
		for _, h := range taken {
			h.release()
		}
	}
}

// expire releases the writes that have timed out. It returns the time until the next timeout, or a
// negative value if no write is waiting.
func (q *Acks) expire(now time.Time) time.Duration {
	q.mu.Lock()
	n := 0
	for n < len(q.waiting) && !now.Before(q.waiting[n].deadline) {
		n++
	}
	if n > 0 {
		q.counts.TimedOut += uint64(n)
		for _, p := range q.peers {
			if p.live && !p.slow && p.acked < q.waiting[n-1].rev {
				p.slow, p.catchUpTo = true, q.waiting[n-1].rev
				q.counts.PassedOver++
			}
		}
	}
	release := q.takeLocked(n)
	rest := q.releaseIfAloneLocked()
	next := time.Duration(-1)
	if len(q.waiting) > 0 {
		next = q.waiting[0].deadline.Sub(now)
	}
	q.mu.Unlock()
	release()
	rest()
	return next
}

// Run releases writes that time out, until ctx ends.
func (q *Acks) Run(ctx context.Context) error {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			q.Close()
			return nil
		case <-q.news:
		case <-timer.C:
		}
		if next := q.expire(time.Now()); next >= 0 {
			timer.Reset(next)
		}
	}
}

// Close releases all waiting writes. Later writes do not wait.
func (q *Acks) Close() {
	q.mu.Lock()
	q.closed = true
	q.counts.Alone += uint64(len(q.waiting))
	release := q.takeLocked(len(q.waiting))
	q.mu.Unlock()
	release()
}

// Acked returns the newest revision that a peer has on disk.
func (q *Acks) Acked(name string) int64 {
	q.mu.Lock()
	defer q.mu.Unlock()
	if p, ok := q.peers[name]; ok {
		return p.acked
	}
	return 0
}

// Count returns how writes were acknowledged.
func (q *Acks) Count() Counts {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.counts
}
