package history

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/mootkube/moot/gossip/store"
	"github.com/mootkube/moot/gossip/term"
	"github.com/mootkube/moot/gossip/wire"
)

// openWithin is how long a stream may take to begin.
const openWithin = 5 * time.Second

// follower is a member that copies from this one.
type follower struct {
	acked int64     // revision up to which it has everything on disk
	lease time.Time // when the newest pulse was sent that it has answered
	heard time.Time // when it last answered one
	open  bool      // it has a stream
	ready bool      // it has caught up
	goal  int64     // it has caught up when it comes to this soon after since
	since time.Time // when that was all there was
	end   func(*refusal)
}

// reach notes what the follower has, and reports whether it has just caught up: it
// needs less than limit for what there was.
func (f *follower) reach(revision, newest int64, limit time.Duration) bool {
	f.acked = max(f.acked, revision)
	if f.acked < f.goal {
		return false
	}
	soon := f.goal > 0 && time.Since(f.since) < limit
	f.goal, f.since = newest, time.Now()
	if f.ready {
		return false
	}
	f.ready = soon
	return soon
}

// stuck reports whether nobody is to wait for the follower any longer: for as long as limit
// says it has not been heard of, or has not come to what there was, as with a full disk.
func (f *follower) stuck(limit time.Duration) bool {
	return time.Since(f.heard) >= limit || f.acked < f.goal && time.Since(f.since) >= limit
}

// Serve answers another member on a stream, and returns when that is over.
func (h *History) Serve(ctx context.Context, conn net.Conn, peer string) {
	defer conn.Close() //nolint:errcheck // it is over
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	defer stop()
	if err := h.serve(ctx, conn, peer); err != nil && ctx.Err() == nil {
		h.cfg.Log.Debug("stream of a member ended", "peer", peer, "err", err)
	}
}

func (h *History) serve(ctx context.Context, conn net.Conn, peer string) error {
	if err := conn.SetDeadline(time.Now().Add(openWithin)); err != nil {
		return err
	}
	in := bufio.NewReaderSize(conn, 64<<10)
	k, body, err := wire.Read(in, wire.MaxMessage)
	if err != nil {
		return fmt.Errorf("read question: %w", err)
	}
	switch k {
	case msgStatus, msgPromise:
		return h.answer(ctx, conn, in, k, body)
	case msgCopy:
		m, err := decodeCopyRequest(body)
		if err != nil {
			return err
		}
		return h.sendCopy(ctx, conn, in, peer, m)
	case msgCalls:
		if err := conn.SetDeadline(time.Time{}); err != nil {
			return err
		}
		return h.answerCalls(ctx, conn, in)
	}
	return fmt.Errorf("%w: message %d begins a stream", wire.ErrMalformed, k)
}

// sendCopy sends a follower what it lacks, and then what comes, for as long as this
// node's term lasts.
func (h *History) sendCopy(ctx context.Context, conn net.Conn, in *bufio.Reader, peer string, m copyRequest) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	first, feed, err := h.admit(m)
	if err != nil {
		return errors.Join(err, write(conn, msgRefuse, refusalOf(err)))
	}
	defer feed.Close()
	f := &follower{lease: time.Now().Add(-h.cfg.Lease), open: true, end: func(r *refusal) { cancel(r) }}
	if !m.Any {
		if err := h.attach(peer, f, first.Term); err != nil {
			return errors.Join(err, write(conn, msgRefuse, refusalOf(err)))
		}
		defer h.detach(peer, f)
	}
	if err := errors.Join(write(conn, msgStart, first), conn.SetReadDeadline(time.Time{})); err != nil {
		return err
	}
	out := newOutbox(conn)
	g, gctx := errgroup.WithContext(ctx)
	stop := context.AfterFunc(gctx, func() {
		_ = out.finish(refusalOf(context.Cause(gctx)))
		_ = conn.Close()
	})
	defer stop()
	g.Go(func() error { return out.run(gctx) })
	g.Go(func() error { return h.sendSegments(gctx, out, feed) })
	g.Go(func() error { return h.sendPulses(gctx, out, m.Any) })
	g.Go(func() error { return h.readAcks(in, f) })
	return g.Wait()
}

// refusalOf tells a follower why it gets nothing, or nothing more.
func refusalOf(err error) *refusal {
	r, ok := errors.AsType[*refusal](err)
	switch {
	case ok:
		return r
	case errors.Is(err, store.ErrDiverged), errors.Is(err, store.ErrCompacted):
		return &refusal{Code: reasonTerm, Text: err.Error()}
	case err == nil:
		return &refusal{Code: reasonOther, Text: "the member stops"}
	}
	return &refusal{Code: reasonOther, Text: err.Error()}
}

// admit finds out from where on a follower needs this node's history.
func (h *History) admit(m copyRequest) (*startMessage, *store.Feed, error) {
	h.mu.Lock()
	first := &startMessage{Term: h.term, Leader: h.leader, Direct: h.role == term.Leader}
	solo := h.solo
	over := !m.Any && m.Promised.Compare(h.term) > 0
	if over && m.Promised.Compare(h.later) > 0 {
		h.later = m.Promised
		h.Poke()
	}
	h.mu.Unlock()
	if first.Term.IsZero() {
		first.Term = h.cfg.Store.Position().Terms.Last()
	}
	if solo || first.Leader == "" && !m.Any {
		return nil, nil, &refusal{Code: reasonNoLeader, Text: "this member has no leader"}
	}
	if over {
		return nil, nil, &refusal{Code: reasonOther, Text: "a term after the one that the follower has promised is yet to begin"}
	}
	feed, err := h.cfg.Store.Feed(m.At)
	if errors.Is(err, store.ErrDiverged) {
		return nil, nil, &refusal{Code: reasonMore, Text: err.Error()}
	}
	if err != nil {
		return nil, nil, err
	}
	first.Start = feed.Start()
	first.Term = first.Start.Terms.Last() // the next may have begun meanwhile: attach tells
	return first, feed, nil
}

// attach notes a follower, in place of an older stream of the same.
func (h *History) attach(peer string, f *follower, id term.ID) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.term != id || h.leader == "" {
		return &refusal{Code: reasonTerm, Text: "another term has begun"}
	}
	if old := h.followers[peer]; old != nil {
		f.lease, f.heard, f.goal, f.since = old.lease, old.heard, old.goal, old.since
		old.end(&refusal{Code: reasonOther, Text: "the follower has opened another stream"})
	}
	h.followers[peer] = f
	h.changeLocked()
	return nil
}

func (h *History) detach(peer string, f *follower) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.followers[peer] == f {
		if !h.members[peer] {
			delete(h.followers, peer)
		} else {
			f.open, f.end = false, func(*refusal) {} // its lease goes on
		}
		h.changeLocked()
	}
}

func (h *History) sendSegments(ctx context.Context, out *outbox, feed *store.Feed) error {
	for {
		seg, err := feed.Next(ctx)
		if err != nil {
			return err
		}
		err = out.send(ctx, msgSegment, segmentMessage{&seg})
		if err != nil {
			return err
		}
	}
}

type segmentMessage struct{ *store.Segment }

func (m segmentMessage) append(b []byte) []byte {
	w := appendTo(b)
	w.segment(m.Segment)
	return w.B
}

// sendPulses says what is confirmed, whenever there is more and now and then. To a
// candidate it does so without a leader, too.
func (h *History) sendPulses(ctx context.Context, out *outbox, candidate bool) error {
	tick := time.NewTicker(h.cfg.Pulse)
	defer tick.Stop()
	for {
		more := h.cfg.Store.Shown()
		if !candidate && !h.alive() {
			return &refusal{Code: reasonNoLeader, Text: "this member has lost its leader"}
		}
		m := &pulse{Sent: int64(time.Since(h.started))}
		m.Confirmed, m.Digest = h.cfg.Store.Shows()
		if err := out.send(ctx, msgPulse, m); err != nil {
			return err
		}
		select {
		case <-more:
		case <-tick.C:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// alive reports whether this node leads, or follows a leader that it hears.
func (h *History) alive() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.leader != "" || h.role == term.Candidate
}

// readAcks takes in what the follower has.
func (h *History) readAcks(in *bufio.Reader, f *follower) error {
	for {
		k, body, err := wire.Read(in, wire.MaxMessage)
		if err != nil {
			return fmt.Errorf("read from follower: %w", err)
		}
		if k != msgAck {
			return fmt.Errorf("%w: message %d from a follower", wire.ErrMalformed, k)
		}
		m, err := decodeAck(body)
		if err != nil {
			return err
		}
		h.mu.Lock()
		if m.Sent > 0 {
			if at := h.started.Add(time.Duration(m.Sent)); !at.Before(h.woke) {
				f.heard = time.Now()
				if at.After(f.lease) {
					f.lease = at
				}
			}
		}
		if f.reach(m.Revision, h.cfg.Store.Logged(), h.cfg.Lease) {
			h.Poke()
		}
		h.confirmLocked()
		h.mu.Unlock()
	}
}
