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

// lineIdle is for how long a stream for questions stays open when none is asked. While
// there is no leader members ask each other all the time, and to open a stream costs
// both ends more than all else that they do then.
const lineIdle = 30 * time.Second

// line is the way to ask one member, one question at a time.
type line struct {
	trip atomic.Int64 // nanoseconds of a round trip, as it was when the stream was opened

	busy chan struct{} // held while a question is asked; it guards what follows
	conn net.Conn      // nil while there is none
	in   *bufio.Reader
	idle *time.Timer // closes conn
}

// lines are the ways to all members.
type lines struct {
	ctx    context.Context // ends when they are closed
	cancel context.CancelFunc

	mu     sync.Mutex
	byName map[string]*line
}

func (l *lines) to(name string) *line {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.byName[name] == nil {
		l.byName[name] = &line{busy: make(chan struct{}, 1)}
	}
	return l.byName[name]
}

// close closes all streams.
func (l *lines) close() {
	l.cancel()
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, one := range l.byName {
		one.busy <- struct{}{}
		one.hangUp()
		<-one.busy
	}
}

// ask asks a member something and returns its status. The answer may take half a lease, and
// the round trip besides. One that comes later is dropped, and the stream stays for the next
// question: else whoever is far would never be reached.
func (h *History) ask(ctx context.Context, name string, k wire.Kind, m encoder) (*status, error) {
	l := h.lines.to(name)
	ctx, cancel := context.WithTimeout(ctx, h.cfg.Lease/2+min(time.Duration(l.trip.Load()), h.cfg.Lease/2))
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
		again := l.pickUp()
		s, err := h.askOn(ctx, l, name, k, m)
		if err != nil && again && ctx.Err() == nil {
			s, err = h.askOn(ctx, l, name, k, m) // the other end had closed the stream
		}
		l.rest()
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

// askOn asks on the stream there is, or a new one, unless nobody waits for the answer by then.
// A stream that fails is closed.
func (h *History) askOn(waits context.Context, l *line, name string, k wire.Kind, m encoder) (*status, error) {
	if l.conn == nil {
		if err := h.open(l, name); err != nil {
			return nil, err
		}
	}
	if waits.Err() != nil {
		return nil, waits.Err()
	}
	ctx, cancel := context.WithTimeout(h.lines.ctx, h.cfg.Lease)
	defer cancel()
	s, err := l.ask(ctx, k, m)
	if err != nil || ctx.Err() != nil {
		l.hangUp()
	}
	return s, err
}

func (h *History) open(l *line, name string) error {
	ctx, cancel := context.WithTimeout(h.lines.ctx, h.cfg.Lease)
	defer cancel()
	began := time.Now()
	conn, err := h.cfg.Dial(ctx, name)
	if err != nil {
		return err
	}
	l.trip.Store(int64(time.Since(began) / 2)) // TCP and TLS take one each
	l.conn, l.in = conn, bufio.NewReader(conn)
	return nil
}

// rest closes the stream later, unless it is used again.
func (l *line) rest() {
	if l.conn == nil {
		return
	}
	l.idle = time.AfterFunc(lineIdle, func() {
		select {
		case l.busy <- struct{}{}:
			l.hangUp()
			<-l.busy
		default: // it is used again
		}
	})
}

// pickUp keeps the stream from being closed, and reports whether there is one.
func (l *line) pickUp() bool {
	if l.idle != nil {
		l.idle.Stop()
		l.idle = nil
	}
	return l.conn != nil
}

func (l *line) hangUp() {
	if l.pickUp() {
		_ = l.conn.Close()
		l.conn = nil
	}
}

func (l *line) ask(ctx context.Context, k wire.Kind, m encoder) (*status, error) {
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

// askAll asks members at once. Those that do not answer are left out.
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

// answer answers the questions of a member until it asks no more.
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
			return fmt.Errorf("%w: message %d instead of a question", wire.ErrMalformed, k)
		}
		if err := write(conn, msgAnswer, s); err != nil {
			return err
		}
		err := conn.SetReadDeadline(time.Now().Add(2 * lineIdle))
		if err != nil {
			return err
		}
		if k, body, err = wire.Read(in, wire.MaxMessage); err != nil {
			return fmt.Errorf("read question: %w", err)
		}
	}
}
