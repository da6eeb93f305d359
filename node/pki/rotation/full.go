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

// The grace period is how long a full rotation accepts the old keys after all members have switched
// to the new ones. Kubernetes client libraries reload their token every minute.
const (
	DefaultGrace = 3 * time.Minute
	MaxGrace     = 7 * 24 * time.Hour
)

// ErrRestart ends [Runner.Run] when the daemon has to restart to use other keys.
var ErrRestart = errors.New("new keys are ready")

// Kubernetes is the daemon's support for a full rotation. Each method may be called more than once.
type Kubernetes interface {
	// Ready reports whether the daemon has finished starting.
	Ready() bool
	// Prepare returns an error if the rotation could not finish. Otherwise it lists the credentials
	// that users will have to fetch again.
	Prepare(ctx context.Context) (affected []string, err error)
	// RenewTokens replaces the stored tokens that were signed with the old key.
	RenewTokens(ctx context.Context) error
	// DropAuthorities removes the old CAs from objects that still contain them.
	DropAuthorities(ctx context.Context) error
}

// full holds the record's fields for a full rotation. record.Sealed is empty then, so members of
// older versions block the rotation instead of applying half of it.
type full struct {
	// Sealed is pki.Stages, encrypted once with the old and once with the new sealing key, because
	// a member has one of the two. It is removed when the rotation is done.
	Sealed   [][]byte      `json:"sealed,omitempty"`
	Grace    time.Duration `json:"grace"`
	Affected []string      `json:"affected,omitempty"`

	Members   map[string]string `json:"members"` // machines that got the new keys at the start, by name
	GraceEnds time.Time         `json:"graceEnds,omitzero"`
	Problem   string            `json:"problem,omitempty"` // why the leader cannot finish the stage
}

// StartFull starts a rotation of all shared keys. It returns [ErrUnderWay] if a rotation is in
// progress.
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

// finishStage does the leader's work after all members have applied a stage of a full rotation. It
// reports whether the next stage may begin. mod is the record's revision.
func (r *Runner) finishStage(ctx context.Context, rec *record, mod int64) (bool, error) {
	var err error
	switch now := r.cfg.Now(); {
	case rec.Stage == StageDrop:
		if err = r.cfg.Kubernetes.DropAuthorities(ctx); err == nil {
			err = r.noteRemovedMembers(ctx, rec.Full)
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

// noteRemovedMembers adds a warning for each machine that was removed during the rotation.
func (r *Runner) noteRemovedMembers(ctx context.Context, f *full) error {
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
