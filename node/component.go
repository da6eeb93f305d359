package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
)

// component is one long-running task of the daemon, such as the store or the kubelet.
type component struct {
	name string
	// run blocks until ctx ends or the component fails. It calls ready once later components may
	// use it; further calls are ignored.
	run func(ctx context.Context, ready func()) error
	// stopWithin limits the wait for run to return after its ctx has ended. After that the
	// component is logged and abandoned, because the process is about to exit.
	stopWithin time.Duration
}

// stack starts components in order, each group once the previous one is ready, and stops them in
// reverse order. The first failure of any component is the stack's error.
type stack struct {
	log     *slog.Logger
	notify  func(name string, took time.Duration) // called when a component becomes ready
	failed  chan error                            // holds the first failure
	running []*runningComponent
}

type runningComponent struct {
	component
	cancel context.CancelFunc
	done   chan struct{}
}

func newStack(log *slog.Logger, notify func(string, time.Duration)) *stack {
	return &stack{log: log, notify: notify, failed: make(chan error, 1)}
}

// start runs components concurrently. It returns when all of them are ready, when any component of
// the stack fails, or when ctx ends.
func (s *stack) start(ctx context.Context, components ...component) error {
	var wait []<-chan struct{}
	for _, p := range components {
		wait = append(wait, s.launch(ctx, p))
	}
	for _, ready := range wait {
		select {
		case <-ready:
		case err := <-s.failed:
			s.fail(err)
			return err
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return nil
}

func (s *stack) launch(ctx context.Context, p component) <-chan struct{} {
	// Detach from the caller's context, so that stop can cancel components in order.
	runCtx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	r := &runningComponent{component: p, cancel: cancel, done: make(chan struct{})}
	s.running = append(s.running, r)
	ready := make(chan struct{})
	began := time.Now()
	var once sync.Once
	go func() {
		defer close(r.done)
		err := p.run(runCtx, func() {
			once.Do(func() {
				s.notify(p.name, time.Since(began))
				close(ready)
			})
		})
		switch {
		case runCtx.Err() != nil && (err == nil || errors.Is(err, context.Canceled)):
		case runCtx.Err() != nil:
			s.log.Warn("component stopped with an error", "component", p.name, "err", err)
		case err == nil:
			s.fail(fmt.Errorf("%s: stopped unexpectedly", p.name))
		default:
			s.fail(fmt.Errorf("%s: %w", p.name, err))
		}
	}()
	return ready
}

func (s *stack) fail(err error) {
	select {
	case s.failed <- err:
	default:
	}
}

// wait blocks until ctx ends or a component fails, and returns that failure.
func (s *stack) wait(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return nil
	case err := <-s.failed:
		return err
	}
}

// stopsWithin returns the longest time that stop can take, plus a margin for the rest of the
// shutdown.
func (s *stack) stopsWithin() time.Duration {
	total := time.Minute
	for _, r := range s.running {
		total += r.stopWithin
	}
	return total
}

// stop stops the components in reverse order and waits up to stopWithin for each.
func (s *stack) stop() {
	s.stopWhere(func(*runningComponent) bool { return true })
}

// stopOnly is stop for the named components. The others keep running.
func (s *stack) stopOnly(names ...string) {
	s.stopWhere(func(r *runningComponent) bool { return slices.Contains(names, r.name) })
}

func (s *stack) stopWhere(chosen func(*runningComponent) bool) {
	for _, r := range slices.Backward(s.running) {
		if !chosen(r) {
			continue
		}
		r.cancel()
		timer := time.NewTimer(r.stopWithin)
		select {
		case <-r.done:
		case <-timer.C:
			s.log.Warn("component did not stop in time; continuing without it", "component", r.name, "waited", r.stopWithin)
		}
		timer.Stop()
	}
	s.running = slices.DeleteFunc(s.running, chosen)
}

// untilReady adapts a run function that signals readiness by closing readyCh.
func untilReady(run func(context.Context) error, readyCh <-chan struct{}) func(context.Context, func()) error {
	return orReady(readyCh, func(ctx context.Context, _ func()) error { return run(ctx) })
}

// orReady wraps run so that the component also counts as ready once readyCh is closed.
func orReady(readyCh <-chan struct{}, run func(context.Context, func()) error) func(context.Context, func()) error {
	return func(ctx context.Context, ready func()) error {
		ctx, cancel := context.WithCancel(ctx)
		var group errgroup.Group
		group.Go(func() error {
			defer cancel()
			return run(ctx, ready)
		})
		group.Go(func() error {
			select {
			case <-readyCh:
				ready()
			case <-ctx.Done():
			}
			return nil
		})
		return group.Wait()
	}
}

// background returns a component that nothing waits for, and that cannot fail.
func background(name string, run func(context.Context)) component {
	return component{name: name, stopWithin: quickStop, run: func(ctx context.Context, ready func()) error {
		ready()
		run(ctx)
		<-ctx.Done()
		return nil
	}}
}
