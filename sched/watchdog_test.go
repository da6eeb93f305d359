package sched

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func TestWatchdog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		away := time.Duration(0) // how long the machine was suspended
		p := &watchdog{limit: 5 * time.Second, clock: func() (time.Duration, error) { return time.Since(start) + away, nil }}
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error, 1)
		go func() { done <- p.run(ctx) }()
		<-time.After(time.Hour)
		away = 4 * time.Second
		<-time.After(time.Hour)
		synctest.Wait()
		if !p.healthy() {
			t.Fatal("unhealthy without a long pause")
		}
		away += 6 * time.Second
		if p.healthy() {
			t.Error("healthy after a long pause")
		}
		if err := <-done; !errors.Is(err, ErrPaused) {
			t.Errorf("ended with %v", err)
		}
		away = 0
		if p.healthy() {
			t.Error("healthy again after a pause, want permanently unhealthy")
		}
		cancel()
	})
}

// The first caller detects a pause, and the pause is remembered.
func TestPauses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		away := time.Duration(0)
		p := &Pauses{limit: 5 * time.Second, clock: func() (time.Duration, error) { return time.Since(start) + away, nil }}
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan struct{})
		go func() { defer close(done); p.Run(ctx) }()
		<-time.After(time.Hour)
		away = 4 * time.Second
		<-time.After(time.Hour)
		if at := p.Awake(); !at.IsZero() {
			t.Fatalf("awake since %s without a long pause", at)
		}
		away += time.Minute
		woke := time.Now()
		if at := p.Awake(); !at.Equal(woke) {
			t.Errorf("awake since %s, want %s", at, woke)
		}
		<-time.After(time.Hour)
		if at := p.Awake(); !at.Equal(woke) {
			t.Errorf("an hour later awake since %s, want %s", at, woke)
		}
		cancel()
		<-done
	})
}

func TestWatchdogEnds(t *testing.T) {
	p, err := newWatchdog(time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := p.run(ctx); err != nil || !p.healthy() {
		t.Errorf("ended with %v, healthy: %t", err, p.healthy())
	}
}
