package history

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/mootkube/moot/gossip/wire"
)

// queryIdle is how long an unused query stream stays open. While there is no leader, members query
// each other constantly, and opening a stream would cost both ends more than all their other work.
const queryIdle = 30 * time.Second

// queryConn is the stream for queries to one member. It carries one query at a time.
type queryConn struct {
	roundTrip atomic.Int64 // round-trip time in nanoseconds, measured when the stream was opened

	busy chan struct{} // lock held during a query; guards the fields below
	conn net.Conn      // nil while there is no stream
	in   *bufio.Reader
	idle *time.Timer // closes conn
}

// queryConns holds the query streams to all members.
type queryConns struct {
	ctx    context.Context // cancelled by close
	cancel context.CancelFunc

	mu     sync.Mutex
	byName map[string]*queryConn
}

func (l *queryConns) to(name string) *queryConn {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.byName[name] == nil {
		l.byName[name] = &queryConn{busy: make(chan struct{}, 1)}
	}
	return l.byName[name]
}

// close closes all streams.
func (l *queryConns) close() {
	l.cancel()
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, one := range l.byName {
		one.busy <- struct{}{}
		one.closeConn()
		<-one.busy
	}
}

// ask sends a query to a member and returns its status. It waits for half a lease plus the
// round-trip time. A late answer is dropped, but the stream stays open for the next query;
// otherwise a distant member could never be reached.
func (h *History) ask(ctx context.Context, name string, k wire.Kind, m encoder) (*status, error) {
	l := h.queryConns.to(name)
	ctx, cancel := context.WithTimeout(ctx, h.cfg.Lease/2+min(time.Duration(l.roundTrip.Load()), h.cfg.Lease/2))
	defer cancel()
	select {
	case l.busy <- struct{}{}:
	case <-ctx.Done():
		return nil, fmt.Errorf("ask %s: %w", name, ctx.Err())
	}
	type answer struct {
		s   *status
		err error
	}
	answered := make(chan answer, 1)
	go func() {
		defer func() { <-l.busy }()
		again := l.stopIdleTimer()
		s, err := h.askOn(ctx, l, name, k, m)
		if err != nil && again && ctx.Err() == nil {
			s, err = h.askOn(ctx, l, name, k, m) // the other end had closed the stream
		}
		l.startIdleTimer()
		answered <- answer{s, err}
	}()
	select {
	case a := <-answered:
		if a.err != nil {
			return nil, fmt.Errorf("ask %s: %w", name, a.err)
		}
		return a.s, nil
	case <-ctx.Done():
		return nil, fmt.Errorf("ask %s: %w", name, ctx.Err())
	}
}

// askOn sends the query on the open stream, or on a new one. It sends nothing if the caller has
// stopped waiting by then. It closes the stream on an error.
func (h *History) askOn(waits context.Context, l *queryConn, name string, k wire.Kind, m encoder) (*status, error) {
	if l.conn == nil {
		if err := h.open(l, name); err != nil {
			return nil, err
		}
	}
	if waits.Err() != nil {
		return nil, waits.Err()
	}
	ctx, cancel := context.WithTimeout(h.queryConns.ctx, h.cfg.Lease)
	defer cancel()
	s, err := l.ask(ctx, k, m)
	if err != nil || ctx.Err() != nil {
		l.closeConn()
	}
	return s, err
}

func (h *History) open(l *queryConn, name string) error {
	ctx, cancel := context.WithTimeout(h.queryConns.ctx, h.cfg.Lease)
	defer cancel()
	began := time.Now()
	conn, err := h.cfg.Dial(ctx, name)
	if err != nil {
		return err
	}
	l.roundTrip.Store(int64(time.Since(began) / 2)) // TCP and TLS take one round trip each
	l.conn, l.in = conn, bufio.NewReader(conn)
	return nil
}

// startIdleTimer closes the stream after queryIdle, unless it is used again.
func (l *queryConn) startIdleTimer() {
	if l.conn == nil {
		return
	}
	l.idle = time.AfterFunc(queryIdle, func() {
		select {
		case l.busy <- struct{}{}:
			l.closeConn()
			<-l.busy
		default: // in use again
		}
	})
}

// stopIdleTimer stops the idle timer and reports whether a stream is open.
func (l *queryConn) stopIdleTimer() bool {
	if l.idle != nil {
		l.idle.Stop()
		l.idle = nil
	}
	return l.conn != nil
}

func (l *queryConn) closeConn() {
	if l.stopIdleTimer() {
		_ = l.conn.Close()
		l.conn = nil
	}
}

func (l *queryConn) ask(ctx context.Context, k wire.Kind, m encoder) (*status, error) {
	conn := l.conn
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	defer stop()
	if err := write(conn, k, m); err != nil {
		return nil, err
	}
	got, body, err := wire.Read(l.in, wire.MaxMessage)
	if err != nil {
		return nil, err
	}
	if got != msgAnswer {
		return nil, fmt.Errorf("%w: message %d instead of an answer", wire.ErrMalformed, got)
	}
	return decodeStatus(body)
}

// askAll queries members concurrently and returns the answers that arrive in time.
func (h *History) askAll(ctx context.Context, members []Member, k wire.Kind, m encoder) []*status {
	var (
		wg      sync.WaitGroup
		mu      sync.Mutex
		answers []*status
	)
	for _, peer := range members {
		wg.Go(func() {
			s, err := h.ask(ctx, peer.Name, k, m)
			if err != nil {
				h.cfg.Log.Debug("a member does not answer", "member", peer.Name, "err", err)
				return
			}
			mu.Lock()
			defer mu.Unlock()
			answers = append(answers, s)
		})
	}
	wg.Wait()
	return answers
}

// answer answers a member's queries until the stream ends or is idle for too long.
func (h *History) answer(ctx context.Context, conn net.Conn, in *bufio.Reader, k wire.Kind, body []byte) error {
	for {
		var s *status
		switch k {
		case msgStatus:
			s = h.status()
		case msgPromise:
			m, err := decodePromise(body)
			if err != nil {
				return err
			}
			if s, err = h.promise(ctx, m); err != nil {
				return err
			}
		default:
			return fmt.Errorf("%w: message %d instead of a query", wire.ErrMalformed, k)
		}
		if err := write(conn, msgAnswer, s); err != nil {
			return err
		}
		err := conn.SetReadDeadline(time.Now().Add(2 * queryIdle))
		if err != nil {
			return err
		}
		if k, body, err = wire.Read(in, wire.MaxMessage); err != nil {
			return fmt.Errorf("read query: %w", err)
		}
	}
}
