package history

import (
	"context"
	"errors"
	"time"

	"github.com/mootkube/moot/gossip/gather"
	"github.com/mootkube/moot/gossip/store"
)

const (
	leaderWithin = 10 * time.Second      // for there to be a leader
	retryAfter   = 20 * time.Millisecond // where nothing was done
)

// leader is how this node's store reaches the one that takes writes.
type leader struct{ h *History }

var _ store.Leader = leader{}

// call has something done by whoever leads, once. While nobody does, it waits. It
// returns when this node's readers see what was answered.
func (l leader) call(ctx context.Context, c *call) (*result, error) {
	h := l.h
	waited := time.NewTimer(leaderWithin)
	defer waited.Stop()
	for {
		at := h.place()
		r, err := h.pass(ctx, at, c)
		if err == nil {
			err = r.Err
		}
		if !errors.Is(err, store.ErrNoLeader) {
			if r != nil && r.Revision > 0 && !at.here {
				err = errors.Join(err, h.see(ctx, r.Revision))
			}
			return r, err
		}
		retry := time.NewTimer(retryAfter)
		select {
		case <-at.changed:
		case <-retry.C:
		case <-waited.C:
			return nil, err
		case <-ctx.Done():
			return nil, ctx.Err()
		}
		retry.Stop()
	}
}

// see waits until this node's readers see what another member has answered. When a next
// leader has taken over without it, nobody is to be told that it succeeded.
func (h *History) see(ctx context.Context, revision int64) error {
	if err := h.cfg.Store.Await(ctx, revision); err != nil {
		return err
	}
	if holds, shared := h.cfg.Store.Holds(revision); shared && !holds {
		return store.ErrUnknownOutcome
	}
	return nil
}

// pass has a call done here, or by whom this node copies from.
func (h *History) pass(ctx context.Context, at place, c *call) (*result, error) {
	if at.here {
		return h.do(ctx, c), nil
	}
	if at.upstream == "" {
		return nil, store.ErrNoLeader
	}
	c.Term = at.term
	return h.calls.call(ctx, at.upstream, c)
}

func (l leader) Txn(ctx context.Context, t store.Txn) (store.TxnResult, error) {
	r, err := l.call(ctx, &call{Kind: callTxn, Txn: t})
	if err != nil {
		return store.TxnResult{}, err
	}
	return r.Txn, nil
}

func (l leader) Grant(ctx context.Context, id, ttl int64) (store.Lease, error) {
	r, err := l.call(ctx, &call{Kind: callGrant, A: id, B: ttl})
	if err != nil {
		return store.Lease{}, err
	}
	return store.Lease{ID: r.A, TTL: r.B}, nil
}

func (l leader) Revoke(ctx context.Context, id int64) error {
	_, err := l.call(ctx, &call{Kind: callRevoke, A: id})
	return err
}

func (l leader) KeepAlive(ctx context.Context, id int64) (int64, error) {
	r, err := l.call(ctx, &call{Kind: callKeepAlive, A: id})
	if err != nil {
		return 0, err
	}
	return r.A, nil
}

func (l leader) Compact(ctx context.Context, revision int64) error {
	_, err := l.call(ctx, &call{Kind: callCompact, A: revision})
	return err
}

// Leased reports whether all members of this node's term have been heard of within their
// lease. What a leader writes after that could undo what another has answered.
func (l leader) Leased() bool {
	l.h.mu.Lock()
	defer l.h.mu.Unlock()
	return l.h.solo || l.h.leaseLocked(time.Now())
}

// questionsAtOnce bounds the questions under way: more than one, lest each wait for
// the round trip of the one before.
const questionsAtOnce = 4

// Fresh asks what is confirmed, once for all who wait.
func (l leader) Fresh(ctx context.Context) error {
	if l.h.place().here {
		if _, err := l.h.confirmed(); err == nil {
			return nil
		}
	}
	err := l.h.fresh.Wait(ctx)
	if errors.Is(err, gather.ErrEnded) {
		return store.ErrClosed
	}
	return err
}

func (l leader) fresh(ctx context.Context) error {
	_, err := l.call(ctx, &call{Kind: callFresh})
	return err
}
