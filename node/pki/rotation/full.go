package rotation

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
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

	Members   map[string]string `json:"members"` // machines that got the new keys at the start, by name
	GraceEnds time.Time         `json:"graceEnds,omitzero"`
	Problem   string            `json:"problem,omitempty"` // why the leader cannot finish the stage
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
		if rec.Full.Members, err = r.cfg.Members(ctx); err != nil {
			return err
		}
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
// and reports whether the next may begin. mod is the revision of the record.
func (r *Runner) finishStage(ctx context.Context, rec *record, mod int64) (bool, error) {
	var err error
	switch now := r.cfg.Now(); {
	case rec.Stage == StageDrop:
		if err = r.cfg.Kubernetes.DropAuthorities(ctx); err == nil {
			err = r.noteDeparted(ctx, rec.Full)
		}
	case rec.Stage != StageIssue:
	case rec.Full.GraceEnds.IsZero(), rec.Full.GraceEnds.Sub(now) > rec.Full.Grace: // or the clock was set back
		rec.Full.GraceEnds = now.Add(rec.Full.Grace).UTC()
		_, err := r.write(ctx, *rec, mod)
		return false, err
	case now.Before(rec.Full.GraceEnds):
		return false, nil
	default:
		err = r.cfg.Kubernetes.RenewTokens(ctx)
	}
	if err == nil {
		rec.Full.Problem = ""
		return true, nil
	}
	if rec.Full.Problem != err.Error() {
		rec.Full.Problem = err.Error()
		_, writeErr := r.write(ctx, *rec, mod)
		err = errors.Join(err, writeErr)
	}
	return false, err
}

// noteDeparted warns of machines that were members when the rotation began, and are no more.
func (r *Runner) noteDeparted(ctx context.Context, f *full) error {
	members, err := r.cfg.Members(ctx)
	if err != nil {
		return err
	}
	for _, name := range slices.Sorted(maps.Keys(f.Members)) {
		if members[name] != f.Members[name] {
			f.Affected = append(f.Affected, name+" was removed during the rotation and may have the new keys: rotate again if it is lost")
		}
	}
	return nil
}
