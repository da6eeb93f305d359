// Package gather lets concurrent callers share one call of a function. Unlike singleflight, a
// caller never gets the result of a call that started before it arrived.
package gather

import (
	"context"
	"errors"
	"sync"
	"time"
)

// ErrEnded means that [Calls.Run] has returned.
var ErrEnded = errors.New("calls are no longer accepted")

// Calls batches the callers of one function. Waiting callers share the next call that starts. They
// do not join a running call, because its result may be too old for them.
type Calls struct {
	fn            func(context.Context) error
	maxConcurrent int
	slowAfter     time.Duration
	asked         chan struct{}

	mu    sync.Mutex
	next  *call // not started yet; nil if nobody is waiting
	ended bool
}

// call is one call of fn. done is closed once err is set.
type call struct {
	done chan struct{}
	err  error
}

// New returns a Calls that runs at most maxConcurrent calls of fn at a time. A call stops counting
// towards that limit after slowAfter, so that a hung call does not block later ones.
func New(fn func(context.Context) error, maxConcurrent int, slowAfter time.Duration) *Calls {
	return &Calls{fn: fn, maxConcurrent: maxConcurrent, slowAfter: slowAfter, asked: make(chan struct{}, 1)}
}

// Wait returns the result of a call that started after Wait was called.
func (c *Calls) Wait(ctx context.Context) error {
	next := c.join()
	if next == nil {
		return ErrEnded
	}
	select {
	case <-next.done:
		return next.err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// join returns the next call, or nil if Run has returned.
func (c *Calls) join() *call {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ended {
		return nil
	}
	if c.next == nil {
		c.next = &call{done: make(chan struct{})}
		c.asked <- struct{}{} // never blocks: Run has received the previous signal
	}
	return c.next
}

// Run makes the calls until ctx ends.
func (c *Calls) Run(ctx context.Context) {
	var running sync.WaitGroup
	defer running.Wait()
	defer c.end()
	slots := make(chan struct{}, c.maxConcurrent)
	for {
		select {
		case slots <- struct{}{}:
		case <-ctx.Done():
			return
		}
		select {
		case <-c.asked:
		case <-ctx.Done():
			return
		}
		next := c.take()
		free := sync.OnceFunc(func() { <-slots })
		late := time.AfterFunc(c.slowAfter, free)
		running.Go(func() {
			defer free()
			defer late.Stop()
			defer close(next.done)
			next.err = c.fn(ctx)
		})
	}
}

func (c *Calls) take() *call {
	c.mu.Lock()
	defer c.mu.Unlock()
	next := c.next
	c.next = nil
	return next
}

// end fails the waiting callers, and all later ones, with ErrEnded.
func (c *Calls) end() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.ended = true
	if c.next != nil {
		c.next.err = ErrEnded
		close(c.next.done)
	}
}
