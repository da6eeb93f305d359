package gather

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// begin runs calls in the background.
func begin(t *testing.T, c *Calls) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { c.Run(ctx) })
	return func() {
		cancel()
		running.Wait()
	}
}

func TestCallersShareACall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := 0
		hold := make(chan struct{}) // blocks the first call
		c := New(func(context.Context) error {
			if began++; began == 1 {
				<-hold
			}
			return nil
		}, 1, time.Second)
		stop := begin(t, c)
		first := c.join()
		synctest.Wait()
		start, late := time.Now(), c.join()
		if late == first {
			t.Fatal("a caller joined a call that had already started")
		}
		for range 100 {
			if c.join() != late {
				t.Fatal("waiting callers do not share one call")
			}
		}
		<-late.done // although the first call hangs
		if waited := time.Since(start); waited != time.Second {
			t.Errorf("the second call began after %v, want a second", waited)
		}
		select {
		case <-first.done:
			t.Error("the first call has finished, want it blocked")
		default:
		}
		close(hold)
		<-first.done
		if began != 2 {
			t.Errorf("%d calls, want 2", began)
		}
		stop()
	})
}

func TestSeveralCallsAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := New(func(context.Context) error {
			<-time.After(time.Second)
			return nil
		}, 2, time.Hour)
		stop := begin(t, c)
		start := time.Now()
		var waiting sync.WaitGroup
		for range 3 {
			waiting.Go(func() {
				if err := c.Wait(t.Context()); err != nil {
					t.Error(err)
				}
			})
			synctest.Wait()
		}
		waiting.Wait()
		if took := time.Since(start); took != 2*time.Second {
			t.Errorf("three calls with a concurrency of two took %v", took)
		}
		stop()
	})
}

// TestNobodyWaitsForEver checks that waiting and later callers get an error when Run returns.
func TestNobodyWaitsForEver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := New(func(ctx context.Context) error {
			<-ctx.Done()
			return ctx.Err()
		}, 1, time.Hour)
		stop := begin(t, c)
		var waiting sync.WaitGroup
		for _, want := range []error{context.Canceled, ErrEnded} {
			waiting.Go(func() {
				if err := c.Wait(t.Context()); !errors.Is(err, want) {
					t.Errorf("%v, want %v", err, want)
				}
			})
			synctest.Wait()
		}
		stop()
		waiting.Wait()
		if err := c.Wait(t.Context()); !errors.Is(err, ErrEnded) {
			t.Errorf("call after Run returned: %v", err)
		}
	})
}
