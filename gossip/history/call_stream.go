package history

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"os"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/mootkube/moot/gossip/store"
	"github.com/mootkube/moot/gossip/wire"
)

// maxConcurrentCalls limits the calls of one follower that are in progress.
const maxConcurrentCalls = 4096

// numbered is a message prefixed with the ID of its call.
type numbered struct {
	id uint64
	encoder
}

func (m numbered) append(b []byte) []byte {
	return m.encoder.append(binary.BigEndian.AppendUint64(b, m.id))
}

func splitCallID(b []byte) (uint64, []byte, error) {
	if len(b) < 8 {
		return 0, nil, fmt.Errorf("%w: call without an ID", wire.ErrMalformed)
	}
	return binary.BigEndian.Uint64(b), b[8:], nil
}

// errStopped means that this node is shutting down and reads no more calls.
var errStopped = errors.New("the member is shutting down")

// answerCalls executes the calls that a follower sends on a stream.
func (h *History) answerCalls(ctx context.Context, conn net.Conn, in *bufio.Reader) error {
	if !h.beginServing() {
		return errStopped
	}
	defer h.serving.Done()
	out := newOutbox(conn)
	g, ctx := errgroup.WithContext(ctx)
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	defer stop()
	g.Go(func() error { return out.run(ctx) })
	g.Go(func() error {
		select {
		case <-h.closing:
			return conn.SetReadDeadline(time.Unix(1, 0))
		case <-ctx.Done():
			return nil
		}
	})
	g.Go(func() error {
		var running sync.WaitGroup
		defer running.Wait()
		calls, end := context.WithCancel(ctx)
		defer end()
		slots := make(chan struct{}, maxConcurrentCalls)
		for {
			k, body, err := wire.Read(in, wire.MaxMessage)
			if errors.Is(err, os.ErrDeadlineExceeded) { // this node is shutting down
				end() // writes that are not confirmed yet may never be
				running.Wait()
				return errors.Join(errStopped, out.send(ctx, msgRefuse, &refusal{Text: errStopped.Error()}), out.flush())
			}
			if err != nil {
				return fmt.Errorf("read call: %w", err)
			}
			if k != msgCall {
				return fmt.Errorf("%w: message %d instead of a call", wire.ErrMalformed, k)
			}
			id, body, err := splitCallID(body)
			if err != nil {
				return err
			}
			c, err := decodeCall(body)
			if err != nil {
				return err
			}
			slots <- struct{}{}
			running.Go(func() {
				defer func() { <-slots }()
				r := h.executeInTerm(calls, c)
				if errors.Is(r.Err, context.Canceled) {
					r.Err = store.ErrUnknownOutcome
				}
				_ = out.send(ctx, msgResult, numbered{id, r}) // an error also ends the stream
			})
		}
	})
	return g.Wait()
}

// caller forwards calls to this node's upstream over one stream.
type caller struct {
	history *History
	opening chan struct{} // lock held while a stream is being opened

	mu     sync.Mutex
	stream *callStream
	closed bool
}

// callStream is an open stream for calls.
type callStream struct {
	to   string
	conn net.Conn
	out  *outbox
	done chan struct{} // closed when the stream has ended

	mu      sync.Mutex
	next    uint64
	pending map[uint64]chan *result
	refused bool // the unanswered calls were not executed
}

// call forwards a call. It returns store.ErrNoLeader if the call was not executed, and
// store.ErrUnknownOutcome if it may have been.
func (c *caller) call(ctx context.Context, to string, m *call) (*result, error) {
	s, err := c.open(ctx, to)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", store.ErrNoLeader, err)
	}
	answer := make(chan *result, 1)
	s.mu.Lock()
	s.next++
	id := s.next
	s.pending[id] = answer
	s.mu.Unlock()
	defer s.forget(id)
	if err := s.out.send(ctx, msgCall, numbered{id, m}); err != nil {
		return nil, err
	}
	select {
	case r := <-answer:
		return r, nil
	case <-s.done:
		select {
		case r := <-answer:
			return r, nil
		default:
		}
		return nil, s.ended()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// open returns the stream to a member and opens it if necessary.
func (c *caller) open(ctx context.Context, to string) (*callStream, error) {
	if s, err := c.current(to); s != nil || err != nil {
		return s, err
	}
	select {
	case c.opening <- struct{}{}:
		defer func() { <-c.opening }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if s, err := c.current(to); s != nil || err != nil {
		return s, err
	}
	ctx, cancel := context.WithTimeout(ctx, 2*c.history.cfg.Lease)
	defer cancel()
	go c.history.onUpstreamChange(ctx, to, cancel)
	conn, err := c.history.cfg.Dial(ctx, to)
	if err != nil {
		return nil, err
	}
	if err := write(conn, msgCalls, emptyBody{}); err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	s := &callStream{to: to, conn: conn, out: newOutbox(conn), done: make(chan struct{}), pending: make(map[uint64]chan *result)}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return nil, errors.Join(net.ErrClosed, conn.Close())
	}
	if c.stream != nil {
		_ = c.stream.conn.Close()
	}
	c.stream = s
	go s.run()
	if c.history.route().upstream != to { // the upstream changed, and closeOnNewLeader missed this stream
		return nil, errors.Join(store.ErrNoLeader, conn.Close())
	}
	return s, nil
}

// onUpstreamChange calls end as soon as member is not this node's upstream, unless ctx ends first.
func (h *History) onUpstreamChange(ctx context.Context, member string, end func()) {
	for {
		at := h.route()
		if at.upstream != member {
			end()
			return
		}
		select {
		case <-at.changed:
		case <-ctx.Done():
			return
		}
	}
}

// current returns the open stream to a member, or nil if a new one is needed.
func (c *caller) current(to string) (*callStream, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return nil, net.ErrClosed
	}
	if s := c.stream; s != nil && s.to == to {
		select {
		case <-s.done:
		default:
			return s, nil
		}
	}
	return nil, nil
}

// close closes the stream. Calls in progress get no response.
func (c *caller) close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
	if c.stream != nil {
		_ = c.stream.conn.Close()
		<-c.stream.done
	}
}

// closeOnNewLeader closes the stream when the upstream changes. The previous leader may never
// answer, and the waiting callers must find out.
func (c *caller) closeOnNewLeader(ctx context.Context) {
	for {
		at := c.history.route()
		c.mu.Lock()
		if c.stream != nil && (at.here || at.upstream != "" && c.stream.to != at.upstream) {
			_ = c.stream.conn.Close()
		}
		c.mu.Unlock()
		select {
		case <-at.changed:
		case <-ctx.Done():
			return
		}
	}
}

// ended returns the error for a call that had no response when the stream ended.
func (s *callStream) ended() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.refused {
		return store.ErrNoLeader
	}
	return store.ErrUnknownOutcome
}

func (s *callStream) forget(id uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.pending, id)
}

func (s *callStream) run() {
	defer close(s.done)
	g, ctx := errgroup.WithContext(context.Background())
	stop := context.AfterFunc(ctx, func() { _ = s.conn.Close() })
	defer stop()
	g.Go(func() error { return s.out.run(ctx) })
	g.Go(func() error {
		in := bufio.NewReaderSize(s.conn, 64<<10)
		for {
			k, body, err := wire.Read(in, wire.MaxMessage)
			if err != nil {
				return err
			}
			if k == msgRefuse {
				s.mu.Lock()
				s.refused = true
				s.mu.Unlock()
				return decodeRefusal(body)
			}
			if k != msgResult {
				return fmt.Errorf("%w: message %d instead of a result", wire.ErrMalformed, k)
			}
			id, body, err := splitCallID(body)
			if err != nil {
				return err
			}
			r, err := decodeResult(body)
			if err != nil {
				return err
			}
			s.mu.Lock()
			answer := s.pending[id]
			s.mu.Unlock()
			if answer != nil {
				answer <- r
			}
		}
	})
	_ = g.Wait() // waiting callers are notified through done
}
