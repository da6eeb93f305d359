package store

import (
	"context"
	"errors"
	"time"
)

// Leader forwards a follower's writes to the leader. Its methods wait until the result is visible
// on this replica.
type Leader interface {
	Txn(ctx context.Context, t Txn) (TxnResult, error)
	Grant(ctx context.Context, id, ttl int64) (Lease, error)
	Revoke(ctx context.Context, id int64) error
	KeepAlive(ctx context.Context, id int64) (ttl int64, err error)
	Compact(ctx context.Context, revision int64) error
	// Leased reports whether this replica, if it leads, can be sure that there is no other leader.
	Leased() bool
	// Fresh waits until every write acknowledged on this side of a partition is visible on this
	// replica.
	Fresh(ctx context.Context) error
}

// SetLeader sets how the leader is reached. Call it before the store is used.
func (s *Store) SetLeader(l Leader) { s.leader = l }

// Resign makes this replica reject or forward writes until it leads again.
func (s *Store) Resign() { s.following.Store(true) }

// CheckCanLead returns an error if this replica should not lead: its disk is full, or a sync has taken
// longer than patience.
func (s *Store) CheckCanLead(patience time.Duration) error {
	if since := s.syncing.Load(); since != nil && time.Since(*since) > patience {
		return errors.New("the disk does not respond")
	}
	return s.space.Check()
}

// Flush waits until all writes that this replica has started are on disk.
func (s *Store) Flush(ctx context.Context) error {
	return s.submit(ctx, &request{durable: true, do: func(*committer, *batch) error { return nil }})
}

// Fresh waits until every write that a connected member has acknowledged is visible on this
// replica.
func (s *Store) Fresh(ctx context.Context) error {
	if s.leader == nil || len(s.logged.Load().shared.terms) == 0 {
		return nil
	}
	return s.leader.Fresh(ctx)
}

// forwards reports whether a request must go to the leader. err is nil before a local attempt, or
// the error of that attempt.
func (s *Store) forwards(err error) bool {
	return s.leader != nil && (err == nil && s.following.Load() || errors.Is(err, ErrFollower))
}

// Local runs writes on this replica and never forwards them. If the replica is not the leader, the
// methods do nothing and fail with [ErrFollower].
type Local struct{ s *Store }

// Local returns the write methods that do not forward.
func (s *Store) Local() Local { return Local{s} }

// Txn is [Store.Txn].
func (h Local) Txn(ctx context.Context, t Txn) (TxnResult, error) {
	if err := h.s.checkTxn(&t); err != nil {
		return TxnResult{}, err
	}
	return h.s.txnHere(ctx, t)
}

// Grant is [Store.Grant].
func (h Local) Grant(ctx context.Context, id, ttl int64) (Lease, error) {
	if h.s.following.Load() {
		return Lease{}, ErrFollower
	}
	return h.s.grantHere(ctx, id, ttl)
}

// Revoke is [Store.Revoke].
func (h Local) Revoke(ctx context.Context, id int64) error { return h.s.revokeHere(ctx, id) }

// KeepAlive is [Store.KeepAlive].
func (h Local) KeepAlive(ctx context.Context, id int64) (int64, error) {
	if h.s.following.Load() {
		return 0, ErrFollower
	}
	return h.s.keepAliveHere(ctx, id)
}

// Compact is [Store.Compact].
func (h Local) Compact(ctx context.Context, revision int64) error {
	if h.s.following.Load() {
		return ErrFollower
	}
	return h.s.compactHere(ctx, revision)
}
