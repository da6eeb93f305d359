package scenario

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"
)

// part is one named check. It returns its measurements.
type part struct {
	what string
	try  func(context.Context) (string, error)
}

// inOrder runs checks that depend on each other, and stops at the first failure.
func (b *Bed) inOrder(ctx context.Context, parts []part) error {
	for _, p := range parts {
		began := time.Now()
		measured, err := p.try(ctx)
		if err != nil {
			return fmt.Errorf("%s: %w", p.what, err)
		}
		b.Printf("%s (%.1f s): %s", p.what, time.Since(began).Seconds(), measured)
	}
	return nil
}

// each runs all checks, even after a failure.
func (b *Bed) each(ctx context.Context, parts []part) error {
	var failed []error
	for _, p := range parts {
		began := time.Now()
		measured, err := p.try(ctx)
		if ctx.Err() != nil {
			return errors.Join(append(failed, ctx.Err())...)
		}
		if err != nil {
			failed = append(failed, fmt.Errorf("%s: %w", p.what, err))
			measured = "FAILED: " + strings.ReplaceAll(err.Error(), "\n", "; ")
		}
		b.Printf("%s (%.1f s): %s", p.what, time.Since(began).Seconds(), measured)
	}
	return errors.Join(failed...)
}
