package store

import (
	"context"
)

// request is one unit of work for the committer: a transaction, or an internal function.
type request struct {
	txn      *Txn
	prepared []prepared // for the operations of Then, and of Else after them; may be nil
	do       func(*committer, *batch) error

	res       TxnResult
	err       error
	needsPeer bool          // peers should have its changes before it is answered
	durable   bool          // answer once it is on disk, even if it is not visible yet
	done      chan struct{} // closed when the outcome is durable and visible
}

// submit queues r and waits for its outcome. When ctx ends first the write may
// still happen.
func (s *Store) submit(ctx context.Context, r *request) error {
	r.done = make(chan struct{})
	select {
	case s.queue <- r:
	case <-ctx.Done():
		return ctx.Err()
	case <-s.failure:
		return s.failErr
	case <-s.stop:
		return ErrClosed
	}
	select {
	case <-r.done:
		return r.err
	case <-ctx.Done():
		return ctx.Err()
	case <-s.failure:
		return s.failErr
	case <-s.stopped:
	case <-s.stop:
		if s.running.Load() {
			<-s.stopped
		}
	}
	select {
	case <-r.done:
		return r.err
	default:
		return ErrClosed
	}
}

// submitWrite queues a write that is not a transaction. It fails with [ErrFollower] on a follower,
// and on a leader whose lease has expired.
func (s *Store) submitWrite(ctx context.Context, do func(*committer, *batch) error) error {
	return s.submit(ctx, &request{do: s.ifWritable(func(c *committer, b *batch) error {
		if !c.leased() {
			return ErrFollower
		}
		return do(c, b)
	})})
}

func (s *Store) ifWritable(do func(*committer, *batch) error) func(*committer, *batch) error {
	return func(c *committer, b *batch) error {
		if s.following.Load() {
			return ErrFollower
		}
		c.ensureTerm(b)
		return do(c, b)
	}
}
