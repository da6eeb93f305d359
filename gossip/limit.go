package gossip

import (
	"context"
	"log/slog"
	"sync"
	"time"
)

// limitedLog writes at most one line per second and reports how many it omitted.
type limitedLog struct {
	log *slog.Logger

	mu      sync.Mutex
	next    time.Time
	omitted int
}

func (l *limitedLog) write(level slog.Level, msg string, args ...any) {
	now := time.Now()
	l.mu.Lock()
	if now.Before(l.next) {
		l.omitted++
		l.mu.Unlock()
		return
	}
	l.next = now.Add(time.Second)
	omitted := l.omitted
	l.omitted = 0
	l.mu.Unlock()
	if omitted > 0 {
		args = append(args, "omitted", omitted)
	}
	l.log.Log(context.Background(), level, msg, args...)
}

// handshakeLimiter limits concurrent handshakes. There is a limit per address, so that one non-member cannot
// take all slots, and a total limit for non-members. Known members do not count towards the total.
type handshakeLimiter[K comparable] struct {
	each, strangers int

	mu    sync.Mutex
	taken map[K]int
	total int
}

// take reserves a slot for k. It returns false if none is free.
func (p *handshakeLimiter[K]) take(k K, known bool) (release func(), ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.taken[k] >= p.each || !known && p.total >= p.strangers {
		return nil, false
	}
	if p.taken == nil {
		p.taken = make(map[K]int)
	}
	p.taken[k]++
	if !known {
		p.total++
	}
	return sync.OnceFunc(func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		if p.taken[k]--; p.taken[k] == 0 {
			delete(p.taken, k)
		}
		if !known {
			p.total--
		}
	}), true
}
