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

// segmentsAhead limits the segments that have arrived but are not on disk yet.
const segmentsAhead = 8

// errSilent means that the leader has sent nothing for a whole lease.
var errSilent = errors.New("the leader is silent")

// errDiffers means that this replica and its source have different content at the same revision of
// the same history. The cause is a bug or a hardware fault.
var errDiffers = errors.New("this replica differs from the leader's")

// errReached means that the replica has reached the requested revision.
var errReached = errors.New("the replica has reached the requested revision")

// replication is the follower's end of a replication stream.
type replication struct {
	history   *History
	conn      net.Conn
	in        *bufio.Reader
	out       *outbox
	first     startMessage
	until     int64        // revision at which to stop; 0 for never
	before    store.Digest // digest of the visible state when the stream began
	copy      *store.Copy
	segments  chan store.Segment
	durable   atomic.Int64 // newest revision on disk here
	heartbeat atomic.Int64 // Sent value of the newest heartbeat
}

// copyFrom replicates a member's history until an error occurs. A candidate passes a non-zero
// until: replication then stops at that revision, and this node does not become a follower.
func (h *History) copyFrom(ctx context.Context, name string, until int64) error {
	c, err := h.openCopy(ctx, name, until)
	if err != nil {
		return err
	}
	defer c.conn.Close() //nolint:errcheck // it is over
	if c.copy, err = h.cfg.Store.Follow(ctx, c.first.Term, c.first.Start); err != nil {
		return fmt.Errorf("copy from %s: %w", name, err)
	}
	h.setNeedSnapshot(false) // an interrupted snapshot is resumed where needed
	if !c.first.Start.Snapshot {
		c.durable.Store(c.first.Start.From)
	}
	if until == 0 {
		h.setRole(func() {
			h.role, h.solo, h.leaderResigned = term.Follower, false, false
			h.term, h.leader, h.upstream = c.first.Term, c.first.Leader, name
		})
		defer h.setRole(func() { h.leader, h.upstream = "", "" })
	}
	err = c.run(ctx)
	if errors.Is(err, errDiffers) {
		h.cfg.Log.Error("replica differs from the leader's; requesting a snapshot", "from", name, "err", err)
	}
	if errors.Is(err, errDiffers) || errors.Is(err, store.ErrIncomplete) {
		h.setNeedSnapshot(true)
	}
	if r, ok := errors.AsType[*refusal](err); ok && r.Code == reasonResigned {
		h.mu.Lock()
		h.leaderResigned = true
		h.mu.Unlock()
	}
	return err
}

func (h *History) setNeedSnapshot(yes bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.needSnapshot = yes
}

// openCopy opens a replication stream.
func (h *History) openCopy(ctx context.Context, name string, until int64) (*replication, error) {
	dialCtx, cancel := context.WithTimeout(ctx, 2*h.cfg.Lease)
	defer cancel()
	conn, err := h.cfg.Dial(dialCtx, name)
	if err != nil {
		return nil, fmt.Errorf("copy from %s: %w", name, err)
	}
	c := &replication{
		history: h, conn: conn, in: bufio.NewReaderSize(&wire.Conn{Conn: conn, Silence: h.cfg.Lease}, 256<<10), out: newOutbox(conn), until: until,
		segments: make(chan store.Segment, segmentsAhead),
	}
	_, c.before = h.cfg.Store.RevisionAndDigest()
	if err := c.begin(dialCtx); err != nil {
		return nil, errors.Join(fmt.Errorf("copy from %s: %w", name, err), conn.Close())
	}
	return c, nil
}

func (c *replication) begin(ctx context.Context) error {
	h := c.history
	stop := context.AfterFunc(ctx, func() { _ = c.conn.Close() })
	defer stop()
	promised, at := h.cfg.Store.Promised(), h.cfg.Store.Position()
	h.mu.Lock()
	if h.needSnapshot {
		at.Terms = nil // pretend to have no terms in common, to get a snapshot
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

func (c *replication) run(ctx context.Context) error {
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

// errPromised means that this node has promised to follow another leader.
var errPromised = errors.New("this node has promised to follow a later term")

// errDirect means that the leader is reachable without going through another follower.
var errDirect = errors.New("the leader is directly reachable")

// seekLeader periodically tries to reach the leader directly.
func (c *replication) seekLeader(ctx context.Context) error {
	h := c.history
	tick := time.NewTicker(h.cfg.Lease)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return ctx.Err()
		}
		if s, err := h.ask(ctx, c.first.Leader, msgStatus, emptyBody{}); err == nil && s.Role == term.Leader {
			return errDirect
		}
	}
}

// read receives the leader's messages. It answers a heartbeat immediately, unless the queue of
// segments is full.
func (c *replication) read(ctx context.Context) error {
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
		case msgHeartbeat:
			m, err := decodeHeartbeat(body)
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

// differs reports whether the visible state here differs from the leader's at the confirmed
// revision. It ignores the old state that stays visible during a snapshot. It reports true only
// once per term, because another snapshot may not help.
func (c *replication) differs(m heartbeat) bool {
	revision, digest := c.history.cfg.Store.RevisionAndDigest()
	if revision != m.Confirmed || digest == m.Digest || c.first.Start.Snapshot && digest == c.before {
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

// hasOtherLeader reports whether a term belongs to a different leader than this stream.
func (c *replication) hasOtherLeader(id term.ID) bool {
	return !id.IsZero() && id.Leader != c.first.Term.Leader
}

// answer makes the confirmed revision visible and acknowledges the heartbeat, which renews the
// leader's lease.
func (c *replication) answer(ctx context.Context, m heartbeat) error {
	h := c.history
	if c.until == 0 {
		h.cfg.Store.Confirm(c.first.Term, m.Confirmed)
	}
	if c.until == 0 && c.differs(m) {
		return errDiffers
	}
	h.mu.Lock()
	over := c.until == 0 && (c.hasOtherLeader(h.promising) || c.hasOtherLeader(h.cfg.Store.Promised()))
	if !over {
		h.answered = time.Now() // must be set before the ack is sent
		c.heartbeat.Store(m.Sent)
	}
	h.mu.Unlock()
	if over {
		return errPromised
	}
	return c.out.send(ctx, msgAck, &ack{Revision: c.durable.Load(), Sent: m.Sent})
}

// coalesce appends the queued segments to seg, to save disk writes. It stops at a segment that ends
// a snapshot.
func (c *replication) coalesce(seg store.Segment) store.Segment {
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

// apply writes the received segments to disk and acknowledges them.
func (c *replication) apply(ctx context.Context) error {
	for {
		var seg store.Segment
		select {
		case seg = <-c.segments:
		case <-ctx.Done():
			return ctx.Err()
		}
		seg = c.coalesce(seg)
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
		if err := c.out.send(ctx, msgAck, &ack{Revision: seg.Revision, Sent: c.heartbeat.Load()}); err != nil {
			return err
		}
	}
}
