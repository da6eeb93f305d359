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

// callsAtOnce bounds the calls of one follower that are under way.
const callsAtOnce = 4096

// numbered is a message with the number of its call before it.
type numbered struct {
	id uint64
	encoder
}

func (m numbered) append(b []byte) []byte {
	return m.encoder.append(binary.BigEndian.AppendUint64(b, m.id))
}

func cutNumber(b []byte) (uint64, []byte, error) {
	if len(b) < 8 {
		return 0, nil, fmt.Errorf("%w: a call without a number", wire.ErrMalformed)
	}
	return binary.BigEndian.Uint64(b), b[8:], nil
}

// errStopped: this node stops, and has read no further calls.
var errStopped = errors.New("the member stops")

// answerCalls does what a follower asks for.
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
		var under sync.WaitGroup
		defer under.Wait()
		calls, end := context.WithCancel(ctx)
		defer end()
		slots := make(chan struct{}, callsAtOnce)
		for {
			k, body, err := wire.Read(in, wire.MaxMessage)
			if errors.Is(err, os.ErrDeadlineExceeded) { // this node stops
				end() // what is not confirmed by now may never be
				under.Wait()
				return errors.Join(errStopped, out.send(ctx, msgRefuse, &refusal{Text: errStopped.Error()}), out.flush())
			}
			if err != nil {
				return fmt.Errorf("read call: %w", err)
			}
			if k != msgCall {
				return fmt.Errorf("%w: message %d instead of a call", wire.ErrMalformed, k)
			}
			id, body, err := cutNumber(body)
			if err != nil {
				return err
			}
			c, err := decodeCall(body)
			if err != nil {
				return err
			}
			slots <- struct{}{}
			under.Go(func() {
				defer func() { <-slots }()
				r := h.doIn(calls, c)
				if errors.Is(r.Err, context.Canceled) {
					r.Err = store.ErrUnknownOutcome
				}
				_ = out.send(ctx, msgResult, numbered{id, r}) // it fails with the stream
			})
		}
	})
	return g.Wait()
}

// caller passes calls on to whom this node copies from, over one stream.
type caller struct {
	history *History
	opening chan struct{} // held while a stream is opened

	mu     sync.Mutex
	stream *callStream
	closed bool
}

// callStream is an open stream for calls.
type callStream struct {
	to   string
	conn net.Conn
	out  *outbox
	done chan struct{} // closed when it is over

	mu      sync.Mutex
	next    uint64
	pending map[uint64]chan *result
	refused bool // what is not answered was not done
}

// call passes a call on. It fails with store.ErrNoLeader when the call was not made, and
// with store.ErrUnknownOutcome when nobody knows what came of it.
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

// open returns the stream to a member, a new one if need be.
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
	go c.history.whileFollowing(ctx, to, cancel)
	conn, err := c.history.cfg.Dial(ctx, to)
	if err != nil {
		return nil, err
	}
	if err := write(conn, msgCalls, nothing{}); err != nil {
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
	if c.history.place().upstream != to { // follow has looked already
		return nil, errors.Join(store.ErrNoLeader, conn.Close())
	}
	return s, nil
}

// whileFollowing calls end when this node copies from another member than said, unless ctx
// ends before.
func (h *History) whileFollowing(ctx context.Context, member string, end func()) {
	for {
		at := h.place()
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

// current returns the stream to a member, nil when another is needed.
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

// close ends the stream: nobody answers what is under way on it any more.
func (c *caller) close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
	if c.stream != nil {
		_ = c.stream.conn.Close()
		<-c.stream.done
	}
}

// follow ends the stream when this node has another leader: the last one may never
// answer, and those who wait are to know.
func (c *caller) follow(ctx context.Context) {
	for {
		at := c.history.place()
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

// ended says what became of a call that was not answered before the stream ended.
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
			id, body, err := cutNumber(body)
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
	_ = g.Wait() // those who wait are told by done
}
