package harness

import (
	"context"
	_ "embed" // the manifest
	"errors"
	"fmt"
	"strings"
	"time"
)

// Check is one named check. It returns its measurements.
type Check struct {
	What string
	Try  func(context.Context) (string, error)
}

// CheckInOrder runs checks that depend on each other, and stops at the first failure.
func (b *Bed) CheckInOrder(ctx context.Context, parts []Check) error {
	for _, p := range parts {
		began := time.Now()
		measured, err := p.Try(ctx)
		if err != nil {
			return fmt.Errorf("%s: %w", p.What, err)
		}
		b.Printf("%s (%.1f s): %s", p.What, time.Since(began).Seconds(), measured)
	}
	return nil
}

// CheckAll runs all checks, even after a failure.
func (b *Bed) CheckAll(ctx context.Context, parts []Check) error {
	var failed []error
	for _, p := range parts {
		began := time.Now()
		measured, err := p.Try(ctx)
		if ctx.Err() != nil {
			return errors.Join(append(failed, ctx.Err())...)
		}
		if err != nil {
			failed = append(failed, fmt.Errorf("%s: %w", p.What, err))
			measured = "FAILED: " + strings.ReplaceAll(err.Error(), "\n", "; ")
		}
		b.Printf("%s (%.1f s): %s", p.What, time.Since(began).Seconds(), measured)
	}
	return errors.Join(failed...)
}

// Step is an action or a wait, for [InTurn].
type Step = func(context.Context) error

// InTurn does one step after the other until one fails.
func InTurn(ctx context.Context, steps ...func(context.Context) error) error {
	for _, step := range steps {
		if err := step(ctx); err != nil {
			return err
		}
	}
	return nil
}

// Limit prints a measured time beside its limit, and records a miss. The test goes on.
func (b *Bed) Limit(what string, took, limit time.Duration) {
	verdict := "met"
	if took > limit {
		verdict = "missed"
		b.mu.Lock()
		b.missed = append(b.missed, fmt.Errorf("%s: %s, but the limit is %s", what, Seconds(took), limit))
		b.mu.Unlock()
	}
	b.Printf("  %s: %s; limit %s: %s", what, Seconds(took), limit, verdict)
}

// Missed returns the limits that were missed, or nil.
func (b *Bed) Missed() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	return errors.Join(b.missed...)
}
