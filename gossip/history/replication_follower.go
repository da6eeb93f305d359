package history

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/mootkube/moot/gossip/store"
	"github.com/mootkube/moot/gossip/term"
	"github.com/mootkube/moot/gossip/wire"
)

// segmentsAhead bounds the segments that have arrived and are not on disk yet.
const segmentsAhead = 8

// errSilent: the leader has not been heard of for as long as its lease.
var errSilent = errors.New("the leader is silent")

// errDiffers: at one revision of one history this replica has something else than the one
// that it copies. That is a mistake of the program or of the machine.
var errDiffers = errors.New("this replica is not what its leader's is")

// errReached: the replica has come to where it was to come.
var errReached = errors.New("the replica has what was wanted")

// copying is the follower's end of a copy.
type copying struct {
	history  *History
	conn     net.Conn
	in       *bufio.Reader
	out      *outbox
	first    startMessage
	until    int64        // ends there; 0: goes on
	before   store.Digest // of what readers saw when it began
	copy     *store.Copy
	segments chan store.Segment
	durable  atomic.Int64 // revision that is on disk here
	pulse    atomic.Int64 // newest that has come
}

// copyFrom copies a member's history until something ends that. With until, which a
// candidate gives, it ends at that revision, and this node follows nobody.
func (h *History) copyFrom(ctx context.Context, name string, until int64) error {
	c, err := h.openCopy(ctx, name, until)
	if err != nil {
		return err
	}
	defer c.conn.Close() //nolint:errcheck // it is over
	if c.copy, err = h.cfg.Store.Follow(ctx, c.first.Term, c.first.Start); err != nil {
		return fmt.Errorf("copy from %s: %w", name, err)
	}
	h.copyAnew(false) // an interrupted copy goes on where it is needed
	if !c.first.Start.Whole {
		c.durable.Store(c.first.Start.From)
	}
	if until == 0 {
		h.setRole(func() {
			h.role, h.solo, h.free = term.Follower, false, false
			h.term, h.leader, h.upstream = c.first.Term, c.first.Leader, name
		})
		defer h.setRole(func() { h.leader, h.upstream = "", "" })
	}
	err = c.run(ctx)
	if errors.Is(err, errDiffers) {
		h.cfg.Log.Error("the state is copied anew", "from", name, "err", err)
	}
	if errors.Is(err, errDiffers) || errors.Is(err, store.ErrIncomplete) {
		h.copyAnew(true)
	}
	if r, ok := errors.AsType[*refusal](err); ok && r.Code == reasonResigned {
		h.mu.Lock()
		h.free = true
		h.mu.Unlock()
	}
	return err
}

func (h *History) copyAnew(yes bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.anew = yes
}

// openCopy asks for a copy.
func (h *History) openCopy(ctx context.Context, name string, until int64) (*copying, error) {
	dialCtx, cancel := context.WithTimeout(ctx, 2*h.cfg.Lease)
	defer cancel()
	conn, err := h.cfg.Dial(dialCtx, name)
	if err != nil {
		return nil, fmt.Errorf("copy from %s: %w", name, err)
	}
	c := &copying{
		history: h, conn: conn, in: bufio.NewReaderSize(&wire.Conn{Conn: conn, Silence: h.cfg.Lease}, 256<<10), out: newOutbox(conn), until: until,
		segments: make(chan store.Segment, segmentsAhead),
	}
	_, c.before = h.cfg.Store.Shows()
	if err := c.begin(dialCtx); err != nil {
		return nil, errors.Join(fmt.Errorf("copy from %s: %w", name, err), conn.Close())
	}
	return c, nil
}

func (c *copying) begin(ctx context.Context) error {
	h := c.history
	stop := context.AfterFunc(ctx, func() { _ = c.conn.Close() })
	defer stop()
	promised, at := h.cfg.Store.Promised(), h.cfg.Store.Position()
	h.mu.Lock()
	if h.anew {
		at.Terms = nil // as if it had nothing in common
	}
	h.mu.Unlock()
	if err := write(c.conn, msgCopy, &copyRequest{At: at, Any: c.until > 0, Promised: promised}); err != nil {
		return err
	}
	k, body, err := wire.Read(c.in, wire.MaxMessage)
	if err != nil {
		return err
	}
	switch k {
	case msgStart:
	case msgRefuse:
		return decodeRefusal(body)
	default:
		return fmt.Errorf("%w: message %d instead of a start", wire.ErrMalformed, k)
	}
	if c.first, err = decodeStart(body); err != nil {
		return err
	}
	if c.until == 0 && c.first.Term != promised {
		return h.cfg.Store.Promise(ctx, c.first.Term)
	}
	return nil
}

func (c *copying) run(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	stop := context.AfterFunc(ctx, func() { _ = c.conn.Close() })
	defer stop()
	g.Go(func() error { return c.read(ctx) })
	g.Go(func() error { return c.apply(ctx) })
	g.Go(func() error { return c.out.run(ctx) })
	if !c.first.Direct && c.until == 0 {
		g.Go(func() error { return c.seekLeader(ctx) })
	}
	return g.Wait()
}

// errPromised: this node has promised to follow another leader.
var errPromised = errors.New("a later term is promised")

// errDirect: the leader can be reached without the help of another follower.
var errDirect = errors.New("the leader is reached directly")

// seekLeader tries now and then to reach the leader itself.
func (c *copying) seekLeader(ctx context.Context) error {
	h := c.history
	tick := time.NewTicker(h.cfg.Lease)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return ctx.Err()
		}
		if s, err := h.ask(ctx, c.first.Leader, msgStatus, nothing{}); err == nil && s.Role == term.Leader {
			return errDirect
		}
	}
}

// read takes what the leader sends. A pulse is answered at once, unless much waits for
// the disk.
func (c *copying) read(ctx context.Context) error {
	for {
		k, body, err := wire.Read(c.in, wire.MaxMessage)
		if ne, ok := errors.AsType[net.Error](err); ok && ne.Timeout() {
			return errSilent
		}
		if err != nil {
			return fmt.Errorf("read from leader: %w", err)
		}
		switch k {
		case msgSegment:
			r := readFrom(body)
			seg := r.segment()
			if err := r.End(); err != nil {
				return err
			}
			select {
			case c.segments <- seg:
			case <-ctx.Done():
				return ctx.Err()
			}
		case msgPulse:
			m, err := decodePulse(body)
			if err != nil {
				return err
			}
			if err := c.answer(ctx, m); err != nil {
				return err
			}
		case msgRefuse:
			return decodeRefusal(body)
		default:
			return fmt.Errorf("%w: message %d from a leader", wire.ErrMalformed, k)
		}
	}
}

// differs reports whether readers see something else here than at the leader, once they
// see what was copied. It does so once in a term: to copy it all again may not help.
func (c *copying) differs(m pulse) bool {
	revision, digest := c.history.cfg.Store.Shows()
	if revision != m.Confirmed || digest == m.Digest || c.first.Start.Whole && digest == c.before {
		return false
	}
	h := c.history
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.differed == c.first.Term {
		return false
	}
	h.differed = c.first.Term
	return true
}

// other reports whether a term is another leader's.
func (c *copying) other(id term.ID) bool { return !id.IsZero() && id.Leader != c.first.Term.Leader }

// answer shows what is confirmed, and says that this node follows the leader.
func (c *copying) answer(ctx context.Context, m pulse) error {
	h := c.history
	if c.until == 0 {
		h.cfg.Store.Confirm(c.first.Term, m.Confirmed)
	}
	if c.until == 0 && c.differs(m) {
		return errDiffers
	}
	h.mu.Lock()
	over := c.until == 0 && (c.other(h.promising) || c.other(h.cfg.Store.Promised()))
	if !over {
		h.answered = time.Now() // before it is sent
		c.pulse.Store(m.Sent)
	}
	h.mu.Unlock()
	if over {
		return errPromised
	}
	return c.out.send(ctx, msgAck, &ack{Revision: c.durable.Load(), Sent: m.Sent})
}

// gather adds what has arrived meanwhile to a segment: each costs a write to disk. A
// state ends with a segment of its own.
func (c *copying) gather(seg store.Segment) store.Segment {
	for range segmentsAhead {
		if seg.Terms != nil {
			return seg
		}
		select {
		case next := <-c.segments:
			next.Records = append(seg.Records, next.Records...)
			if next.Vector == nil {
				next.Vector = seg.Vector
			}
			next.Floor = max(next.Floor, seg.Floor)
			seg = next
		default:
			return seg
		}
	}
	return seg
}

// apply puts what comes on disk.
func (c *copying) apply(ctx context.Context) error {
	for {
		var seg store.Segment
		select {
		case seg = <-c.segments:
		case <-ctx.Done():
			return ctx.Err()
		}
		seg = c.gather(seg)
		if err := c.copy.Append(ctx, seg); err != nil {
			return fmt.Errorf("copy history: %w", err)
		}
		if seg.Revision == 0 {
			continue
		}
		if c.until > 0 && seg.Revision >= c.until {
			return errReached
		}
		c.durable.Store(seg.Revision)
		if err := c.out.send(ctx, msgAck, &ack{Revision: seg.Revision, Sent: c.pulse.Load()}); err != nil {
			return err
		}
	}
}
