package history

import (
	"context"
	"errors"
	"time"

	"github.com/mootkube/moot/gossip/gather"
	"github.com/mootkube/moot/gossip/store"
)

const (
	leaderTimeout = 10 * time.Second      // how long a call waits for a leader
	retryAfter    = 20 * time.Millisecond // delay before retrying a call that was not executed
)

// leader implements [store.Leader]: it routes the store's writes to the current leader.
type leader struct{ h *History }

var _ store.Leader = leader{}

// call executes c on the leader at most once. It waits if there is no leader. It returns when the
// result is visible to this node's readers.
func (l leader) call(ctx context.Context, c *call) (*result, error) {
	h := l.h
	waited := time.NewTimer(leaderTimeout)
	defer waited.Stop()
	for {
		at := h.route()
		r, err := h.dispatch(ctx, at, c)
		if err == nil {
			err = r.Err
		}
		if !errors.Is(err, store.ErrNoLeader) {
			if r != nil && r.Revision > 0 && !at.here {
				err = errors.Join(err, h.awaitVisible(ctx, r.Revision))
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

// awaitVisible waits until a revision that another member returned is visible here. If a new leader
// has taken over without that revision, it returns store.ErrUnknownOutcome.
func (h *History) awaitVisible(ctx context.Context, revision int64) error {
	if err := h.cfg.Store.Await(ctx, revision); err != nil {
		return err
	}
	if holds, shared := h.cfg.Store.InSharedHistory(revision); shared && !holds {
		return store.ErrUnknownOutcome
	}
	return nil
}

// dispatch executes a call here, or forwards it to the upstream.
func (h *History) dispatch(ctx context.Context, at route, c *call) (*result, error) {
	if at.here {
		return h.execute(ctx, c), nil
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

// Leased reports whether the leader's lease is valid. A write after it has expired could undo a
// write that another leader has confirmed.
func (l leader) Leased() bool {
	l.h.mu.Lock()
	defer l.h.mu.Unlock()
	return l.h.solo || l.h.leaseLocked(time.Now())
}

// maxConcurrentFresh limits concurrent requests for the confirmed revision. It is above 1 so that a
// request need not wait for the round trip of the previous one.
const maxConcurrentFresh = 4

// Fresh waits until all confirmed writes are visible here. Concurrent callers share one request to
// the leader.
func (l leader) Fresh(ctx context.Context) error {
	if l.h.route().here {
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
