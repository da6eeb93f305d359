package store

import (
	"sync"
)

// pins counts the running reads at each revision, so that compaction leaves their versions on disk.
type pins struct {
	mu      sync.Mutex
	held    map[int64]int
	trimmed int64  // versions needed only before this revision may be gone
	waiting bool   // a pin blocks compaction
	nudge   func() // called when compaction can continue
}

// pin pins rev. It returns false if rev may be compacted already.
func (p *pins) pin(rev int64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if rev < p.trimmed {
		return false
	}
	p.held[rev]++
	return true
}

func (p *pins) release(rev int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.held[rev]--; p.held[rev] > 0 {
		return
	}
	delete(p.held, rev)
	if p.waiting {
		p.waiting = false
		p.nudge()
	}
}

// trimmedTo returns the revision before which nothing can be pinned.
func (p *pins) trimmedTo() int64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.trimmed
}

// restart resets the trimmed revision to the floor of an installed snapshot, whose revisions may be
// lower.
func (p *pins) restart(floor int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.trimmed = floor
}

// trim announces that versions needed only before the revision to will be removed. It returns the
// revision up to which the pins allow that. Pins before force are ignored.
func (p *pins) trim(to, force int64) int64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.waiting = false
	for rev := range p.held {
		if rev < to {
			to, p.waiting = rev, true
		}
	}
	p.trimmed = max(p.trimmed, to, force)
	return p.trimmed
}
