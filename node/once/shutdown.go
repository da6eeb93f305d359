package once

import (
	"context"
	"errors"
	"time"
)

// KillFrozen has the fence kill every pod that is frozen, until ctx ends. It is for a machine that
// shuts down, where such a pod would only sit out its grace period. It returns the last failure.
func (l *Locks) KillFrozen(ctx context.Context) error {
	tick := time.NewTicker(syncEvery)
	defer tick.Stop()
	for {
		var errs []error
		for _, uid := range l.Frozen() {
			errs = append(errs, l.revoke(uid))
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return errors.Join(errs...)
		}
	}
}
