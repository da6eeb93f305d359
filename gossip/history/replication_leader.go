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

// openTimeout limits the time for the first message of a stream.
const openTimeout = 5 * time.Second

// follower is a member that replicates from this node.
type follower struct {
	acked int64     // newest revision on its disk
	lease time.Time // send time of the newest heartbeat that it answered
	heard time.Time // when it last answered a heartbeat
	open  bool      // it has an open stream
	ready bool      // it has caught up
	goal  int64     // it has caught up if it reaches this revision soon after since
	since time.Time // when goal was the newest revision
	end   func(*refusal)
}

// advance records the follower's progress and reports whether it has just caught up. It has caught
// up when it reaches goal in less than limit.
func (f *follower) advance(revision, newest int64, limit time.Duration) bool {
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

// stuck reports whether to stop waiting for the follower. That is the case if it has been silent
// for limit, or has not reached goal within limit, for example because its disk is full.
func (f *follower) stuck(limit time.Duration) bool {
	return time.Since(f.heard) >= limit || f.acked < f.goal && time.Since(f.since) >= limit
}

// Serve handles a stream from another member and returns when the stream ends.
func (h *History) Serve(ctx context.Context, conn net.Conn, peer string) {
	defer conn.Close() //nolint:errcheck // it is over
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	defer stop()
	if err := h.serve(ctx, conn, peer); err != nil && ctx.Err() == nil {
		h.cfg.Log.Debug("stream from a member ended", "peer", peer, "err", err)
	}
}

func (h *History) serve(ctx context.Context, conn net.Conn, peer string) error {
	if err := conn.SetDeadline(time.Now().Add(openTimeout)); err != nil {
		return err
	}
	in := bufio.NewReaderSize(conn, 64<<10)
	k, body, err := wire.Read(in, wire.MaxMessage)
	if err != nil {
		return fmt.Errorf("read query: %w", err)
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

// sendCopy sends a follower the entries that it lacks, and then new entries until this node's term
// ends.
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
	g.Go(func() error { return h.sendHeartbeats(gctx, out, m.Any) })
	g.Go(func() error { return h.readAcks(in, f) })
	return g.Wait()
}

// refusalOf converts an error into the message that tells a follower why its stream ends.
func refusalOf(err error) *refusal {
	r, ok := errors.AsType[*refusal](err)
	switch {
	case ok:
		return r
	case errors.Is(err, store.ErrDiverged), errors.Is(err, store.ErrCompacted):
		return &refusal{Code: reasonTerm, Text: err.Error()}
	case err == nil:
		return &refusal{Code: reasonOther, Text: "the member is shutting down"}
	}
	return &refusal{Code: reasonOther, Text: err.Error()}
}

// admit checks a replication request and finds the point from which the follower needs this node's
// history.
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
		return nil, nil, &refusal{Code: reasonOther, Text: "the follower has promised a later term; a new term must begin first"}
	}
	feed, err := h.cfg.Store.Feed(m.At)
	if errors.Is(err, store.ErrDiverged) {
		return nil, nil, &refusal{Code: reasonFollowerAhead, Text: err.Error()}
	}
	if err != nil {
		return nil, nil, err
	}
	first.Start = feed.Start()
	first.Term = first.Start.Terms.Last() // a new term may have begun meanwhile; attach detects that
	return first, feed, nil
}

// attach registers a follower and ends any older stream of the same member.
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
			f.open, f.end = false, func(*refusal) {} // its lease remains valid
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

// sendHeartbeats sends the confirmed revision whenever it advances, and at least every
// [Config.Heartbeat]. It stops when this node loses its leader, unless the receiver is a candidate.
func (h *History) sendHeartbeats(ctx context.Context, out *outbox, candidate bool) error {
	tick := time.NewTicker(h.cfg.Heartbeat)
	defer tick.Stop()
	for {
		more := h.cfg.Store.Changed()
		if !candidate && !h.alive() {
			return &refusal{Code: reasonNoLeader, Text: "this member has lost its leader"}
		}
		m := &heartbeat{Sent: int64(time.Since(h.started))}
		m.Confirmed, m.Digest = h.cfg.Store.RevisionAndDigest()
		if err := out.send(ctx, msgHeartbeat, m); err != nil {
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

// alive reports whether this node has a leader, which may be itself, or is a candidate.
func (h *History) alive() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.leader != "" || h.role == term.Candidate
}

// readAcks receives the follower's acknowledgements.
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
			if at := h.started.Add(time.Duration(m.Sent)); !at.Before(h.resumed) {
				f.heard = time.Now()
				if at.After(f.lease) {
					f.lease = at
				}
			}
		}
		if f.advance(m.Revision, h.cfg.Store.Logged(), h.cfg.Lease) {
			h.Poke()
		}
		h.confirmLocked()
		h.mu.Unlock()
	}
}
