package primary

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/mootkube/moot/gossip/wire"
)

// A member reconnects after reconnectAfter. If its own disk or fence failed, it waits for
// failureBackoff, because each attempt forces a new ballot on the others.
const (
	reconnectAfter = 200 * time.Millisecond
	failureBackoff = 3 * time.Second
)

var errOldBallot = errors.New("request of a ballot that has ended")

// follow keeps a stream to the leader until ctx ends.
func (a *Agent) follow(ctx context.Context) {
	for ctx.Err() == nil {
		pause := reconnectAfter
		upstream, changed := a.cfg.Upstream()
		if upstream != "" && a.Status().Enforced {
			if err := a.followVia(ctx, upstream); err != nil {
				a.fail(err)
				pause, changed = failureBackoff, nil
			}
		}
		wait(ctx, pause, changed)
		// A member that came back only to fail again would never count as fenced.
		for pause == failureBackoff && ctx.Err() == nil && a.cfg.Fence.Check() != nil {
			wait(ctx, pause, nil)
		}
	}
}

func (a *Agent) fail(err error) {
	if a.setWhy(err.Error()) {
		a.cfg.Log.Error("this node cannot take part in the primary component", "err", err)
	}
}

func (a *Agent) setWhy(why string) (changed bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if changed, a.why = a.why != why, why; changed {
		a.changed.Fire()
	}
	return changed
}

// followVia answers requests until the stream ends. It returns only failures of this node.
func (a *Agent) followVia(ctx context.Context, upstream string) error {
	var group sync.WaitGroup
	defer group.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	group.Go(func() {
		a.awaitOtherUpstream(ctx, upstream)
		cancel()
	})
	conn, err := a.connect(ctx, upstream, &group)
	if err != nil {
		return nil
	}
	s := newStream(conn)
	context.AfterFunc(ctx, s.close)
	if s.send(msgHello, hello{Member: a.cfg.Self, TieBreaker: a.cfg.TieBreaker}) != nil {
		return nil
	}
	group.Go(func() { a.sendHurry(ctx, s) })
	for {
		var r request
		kind, err := s.receive(&r)
		if err != nil {
			return nil
		}
		reply, err := a.handle(kind, r)
		if err != nil && !errors.Is(err, errOldBallot) {
			return err
		}
		if err != nil || s.send(msgAnswer, reply) != nil {
			return nil
		}
	}
}

// connect opens a stream to the leader. The leader follows itself like any other member.
func (a *Agent) connect(ctx context.Context, upstream string, group *sync.WaitGroup) (net.Conn, error) {
	if upstream != a.cfg.Self.Name {
		return a.dial(ctx, upstream)
	}
	near, far := net.Pipe()
	group.Go(func() { a.Serve(ctx, far) })
	return near, nil
}

// awaitOtherUpstream waits until the upstream is another member. It ignores elections, so the
// previous leader renews leases until there is a new one.
func (a *Agent) awaitOtherUpstream(ctx context.Context, upstream string) {
	for {
		name, changed := a.cfg.Upstream()
		if name != "" && name != upstream {
			return
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

func (a *Agent) sendHurry(ctx context.Context, s *stream) {
	for {
		select {
		case <-a.hurry:
			_ = s.send(msgHurry, nil) // the reader notices a broken stream
		case <-ctx.Done():
			return
		}
	}
}

// handle carries out a request of the leader.
func (a *Agent) handle(kind wire.Kind, r request) (answer, error) {
	a.handling.Lock()
	defer a.handling.Unlock()
	a.mu.Lock()
	state, enforced := a.state, len(a.older) == 0
	a.mu.Unlock()
	var err error
	switch {
	case !enforced:
		err = errOldBallot
	case kind == msgQuery:
		if r.Why != "" {
			a.setWhy(r.Why)
		}
	case kind == msgPromise && r.Ballot.Compare(state.Promised) > 0:
		err = a.save(State{Promised: r.Ballot, Record: state.Record})
	case kind == msgPromise || r.Ballot != state.Promised:
		err = errOldBallot
	case kind == msgRevoke:
		err = a.cfg.Fence.Revoke()
	case kind == msgAccept && r.Record.Ballot == r.Ballot:
		err = a.save(State{Promised: r.Ballot, Record: r.Record})
	case kind == msgRenew && state.Record.Ballot == r.Ballot:
		err = a.renew(state, r)
	default:
		err = fmt.Errorf("%w: request %d", wire.ErrMalformed, kind)
	}
	if err != nil {
		return answer{}, err
	}
	return a.answer(kind, r), nil
}

func (a *Agent) answer(kind wire.Kind, r request) answer {
	reply := answer{Report: Report{Member: a.cfg.Self}}
	a.cfg.Fence.Report(&reply.Report)
	a.mu.Lock()
	defer a.mu.Unlock()
	reply.Clock, reply.Leaving = a.cfg.Clock(), a.leaving
	switch kind {
	case msgPromise:
		a.promise = reply.Report
		fallthrough
	case msgQuery:
		reply.Idle, reply.Promised, reply.Record = reply.Clock-a.answered, a.state.Promised, a.state.Record
	case msgAccept:
		a.answered, a.warning = reply.Clock, r.Warning
	case msgRenew:
		a.answered = reply.Clock
	}
	return reply
}

// renew stores a new lease, or disarms the fence if no other component can replace this node's
// pods.
func (a *Agent) renew(state State, r request) error {
	formedNow := !state.Record.Formed
	if formedNow {
		state.Record = state.Record.Form()
		if err := a.save(state); err != nil {
			return err
		}
	}
	a.mu.Lock()
	left := a.promise.Leaving
	a.mu.Unlock()
	var err error
	switch {
	case left:
		err = a.cfg.Fence.Disarm(nil)
	case state.Record.NeedsNoLease(a.cfg.Self.ID):
		err = a.cfg.Fence.Disarm(r.Granted)
	default:
		err = a.cfg.Fence.Renew(r.Lease, r.Granted)
	}
	if err == nil && !left {
		err = a.cfg.Fence.Pin(state.Record.pinsOf(a.cfg.Self.ID))
	}
	if err != nil {
		return err
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if formedNow || !a.isPrimaryLocked() {
		a.changed.Fire()
	}
	a.confirmed, a.why, a.left = r.Lease, "", left && a.leaving
	a.renewed.Fire()
	return nil
}
