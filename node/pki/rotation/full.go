package rotation

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/mootkube/moot/node/pki"
)

// Limits of the time for which a full rotation accepts the old keys after all members have
// changed to the new ones. Kubernetes' client libraries read their token again every minute.
const (
	DefaultGrace = 3 * time.Minute
	MaxGrace     = 7 * 24 * time.Hour
)

// ErrRestart ends [Runner.Run] when the daemon has to restart to use other keys.
var ErrRestart = errors.New("new keys are ready")

// Kubernetes is what a full rotation needs of the daemon. Each method may be called more than once.
type Kubernetes interface {
	// Ready reports whether the daemon has finished starting.
	Ready() bool
	// Prepare refuses a rotation that could not finish. Else it lists the credentials that
	// their users will have to fetch again.
	Prepare(ctx context.Context) (affected []string, err error)
	// RenewTokens replaces the stored tokens that were signed with the old key.
	RenewTokens(ctx context.Context) error
	// DropAuthorities removes the old authorities from objects that still have them.
	DropAuthorities(ctx context.Context) error
}

// full is the part of the record that only a full rotation has. Its record has no keys where
// older versions look for them, so these hold it up instead of taking half of it.
type full struct {
	// Sealed is pki.Stages, encrypted with the old and with the new sealing key: a member has
	// one of the two. Gone once done.
	Sealed   [][]byte      `json:"sealed,omitempty"`
	Grace    time.Duration `json:"grace"`
	Affected []string      `json:"affected,omitempty"`
}

// StartFull begins a rotation of all keys that members share. It returns [ErrUnderWay] when
// one has not ended.
func (r *Runner) StartFull(ctx context.Context, grace time.Duration) (Status, error) {
	if grace < 0 || grace > MaxGrace {
		return Status{}, fmt.Errorf("grace period %s: must be between 0s and %s", grace, MaxGrace)
	}
	return r.start(ctx, func(rec *record) error {
		affected, err := r.cfg.Kubernetes.Prepare(ctx)
		if err != nil {
			return err
		}
		stages, err := pki.PlanFullRotation(r.cfg.Dir, r.cfg.Now())
		if err != nil {
			return err
		}
		rec.Full = &full{Grace: grace, Affected: affected}
		for _, keys := range stages.Full[:2] {
			sealed, err := seal(stages, keys)
			if err != nil {
				return err
			}
			rec.Full.Sealed = append(rec.Full.Sealed, sealed)
		}
		return nil
	})
}

// finishStage does the leader's work once all members have taken a stage of a full rotation,
// and reports whether the next may begin.
func (r *Runner) finishStage(ctx context.Context, rec *record) (bool, error) {
	switch rec.Stage {
	case StageIssue:
		// Each leader counts on its own clock, so a change of leaders only makes it longer.
		if r.graceBegan.IsZero() {
			r.graceBegan = r.cfg.Now()
		}
		if r.cfg.Now().Sub(r.graceBegan) < rec.Full.Grace {
			return false, nil
		}
		return true, r.cfg.Kubernetes.RenewTokens(ctx)
	case StageDrop:
		return true, r.cfg.Kubernetes.DropAuthorities(ctx)
	default:
		return true, nil
	}
}
