package rotation

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/mootkube/moot/gossip/store"
	"github.com/mootkube/moot/node/pki"
)

const (
	recordKey   = "/moot/keys/rotation"
	takenPrefix = "/moot/keys/taken/"
)

// record is the replicated state of a rotation. Stage only moves forward.
type record struct {
	ID      string    `json:"id"`
	Stage   Stage     `json:"stage"`
	Started time.Time `json:"started"`
	By      string    `json:"by"`
	Sealed  []byte    `json:"sealed,omitempty"` // pki.Stages, encrypted; removed when done
	Full    *full     `json:"full,omitempty"`
}

// taken is a member's confirmation that it uses the keys of a stage. It counts only for the named
// machine, not for another machine that gets the same node name.
type taken struct {
	ID      string `json:"id"`
	Stage   Stage  `json:"stage"`
	Machine string `json:"machine"`
}

// order ranks the stages.
func (s Stage) order() int {
	return slices.Index([]Stage{StageTrust, StageIssue, StageDrop, StageDone}, s)
}

func (s Stage) next() Stage {
	switch s {
	case StageTrust:
		return StageIssue
	case StageIssue:
		return StageDrop
	default:
		return StageDone
	}
}

// Runner performs rotations on this member. It is safe for concurrent use.
type Runner struct {
	cfg  Config
	done taken // the stage that this process has applied

}

// New returns a runner. It starts no goroutines.
func New(cfg Config) (*Runner, error) {
	switch {
	case cfg.Name == "" || cfg.Machine == "" || cfg.Dir == "":
		return nil, errors.New("validate rotation config: no name, machine or directory")
	case cfg.Store == nil || cfg.Members == nil || cfg.Leads == nil || cfg.Taken == nil || cfg.Now == nil || cfg.Log == nil:
		return nil, errors.New("validate rotation config: no store, members, leader, hook, clock or logger")
	case cfg.Every <= 0:
		return nil, errors.New("validate rotation config: no interval")
	}
	return &Runner{cfg: cfg}, nil
}

// Run takes part in rotations until ctx ends or it returns [ErrRestart]. Other errors are logged
// and retried.
func (r *Runner) Run(ctx context.Context) error {
	tick := time.NewTicker(r.cfg.Every)
	defer tick.Stop()
	var last string
	for {
		err := r.step(ctx)
		if errors.Is(err, ErrRestart) {
			return err
		}
		if err != nil && ctx.Err() == nil {
			if text := err.Error(); text != last { // once, not every interval
				r.cfg.Log.Warn("cannot advance key rotation, retrying", "err", err)
				last = text
			}
		} else {
			last = ""
		}
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
	}
}

// step applies the current stage. On the leader it also writes the next stage once all members have
// confirmed the current one.
func (r *Runner) step(ctx context.Context) error {
	rec, mod, err := r.read(ctx)
	if err != nil || rec == nil || rec.Stage == StageDone {
		return err
	}
	if may, err := r.mayApply(ctx, rec); err != nil || !may {
		return err
	}
	if err := r.apply(ctx, rec); err != nil {
		return err
	}
	if !r.cfg.Leads() {
		return nil
	}
	waiting, err := r.waiting(ctx, rec)
	if err != nil || len(waiting) > 0 {
		return err
	}
	if rec.Full != nil {
		if finished, err := r.finishStage(ctx, rec, mod); err != nil || !finished {
			return err
		}
	}
	next := *rec
	if next.Stage = rec.Stage.next(); next.Stage == StageDone {
		next.Sealed = nil
		if next.Full != nil {
			next.Full.Sealed = nil
		}
	}
	moved, err := r.write(ctx, next, mod)
	if err != nil || !moved {
		return err
	}
	r.cfg.Log.Info("key rotation advanced to the next stage", "rotation", next.ID, "stage", string(next.Stage))
	return nil
}

// mayApply reports whether it is this member's turn to apply the stage, or whether it already has.
func (r *Runner) mayApply(ctx context.Context, rec *record) (bool, error) {
	s := Status{Stage: rec.Stage, All: rec.Full != nil}
	switch {
	case !s.InTurn():
		return true, nil
	case s.All && !r.cfg.Kubernetes.Ready():
		return false, nil
	}
	waiting, err := r.waiting(ctx, rec)
	return slices.Index(waiting, r.cfg.Name) <= 0, err
}

// apply applies the stage's keys on this member, once, and writes the confirmation.
func (r *Runner) apply(ctx context.Context, rec *record) error {
	mine := taken{ID: rec.ID, Stage: rec.Stage, Machine: r.cfg.Machine}
	if r.done != mine {
		stages, err := r.unseal(rec)
		if err != nil {
			return fmt.Errorf("apply keys of stage %s: %w", rec.Stage, err)
		}
		if err := r.adopt(stages, rec.Stage); err != nil {
			return fmt.Errorf("apply keys of stage %s: %w", rec.Stage, err)
		}
		if err := r.cfg.Taken(ctx, rec.Stage); err != nil {
			return fmt.Errorf("use keys of stage %s: %w", rec.Stage, err)
		}
		r.done = mine
	}
	key := []byte(takenPrefix + r.cfg.Name)
	value, err := json.Marshal(mine)
	if err != nil {
		return fmt.Errorf("encode stage: %w", err)
	}
	result, err := r.cfg.Store.Range(ctx, store.RangeRequest{Key: key})
	if err != nil {
		return fmt.Errorf("read own stage: %w", err)
	}
	if len(result.KVs) == 1 && string(result.KVs[0].Value) == string(value) {
		return nil
	}
	if _, err := r.cfg.Store.Txn(ctx, store.Txn{Then: []store.Op{{Kind: store.OpPut, Key: key, Value: value}}}); err != nil {
		return fmt.Errorf("write own stage: %w", err)
	}
	r.cfg.Log.Info("applied the keys of a rotation stage", "rotation", rec.ID, "stage", string(rec.Stage))
	return nil
}

// adopt writes the keys of a stage, unless the local keys are from a later stage. That happens if a
// new member copies its store from a member that is behind the one that gave it its keys. Going
// back would lock it out, because the others advance without it until they learn of it.
func (r *Runner) adopt(stages pki.Stages, stage Stage) error {
	reached, err := stages.Reached(r.cfg.Dir)
	if err != nil || reached > stage.order()+1 {
		return err
	}
	if stages.Full != nil {
		if reached > stage.order() {
			return nil // this process started with them
		}
		if err := pki.SetPending(r.cfg.Dir, stages.Full[stage.order()], r.cfg.Now()); err != nil {
			return err
		}
		return ErrRestart
	}
	data := map[Stage][]byte{StageTrust: stages.Trust, StageIssue: stages.Issue, StageDrop: stages.Drop}[stage]
	return pki.AdoptPeers(r.cfg.Dir, data, r.cfg.Name, r.cfg.Now())
}

// waiting returns the members that have not confirmed the record's stage.
func (r *Runner) waiting(ctx context.Context, rec *record) ([]string, error) {
	if rec.Stage == StageDone {
		return nil, nil
	}
	end := []byte(takenPrefix)
	end[len(end)-1]++
	result, err := r.cfg.Store.Range(ctx, store.RangeRequest{Key: []byte(takenPrefix), End: end})
	if err != nil {
		return nil, fmt.Errorf("read members' stages: %w", err)
	}
	// Read the member records second. They then include every machine that a member admitted before
	// its confirmation, and that may have the keys of the previous stage.
	members, err := r.cfg.Members(ctx)
	if err != nil {
		return nil, err
	}
	have := map[string]string{} // machine IDs by name
	for _, kv := range result.KVs {
		var t taken
		if err := json.Unmarshal(kv.Value, &t); err != nil {
			continue // an unreadable confirmation does not count
		}
		if t.ID == rec.ID && t.Stage.order() >= rec.Stage.order() {
			have[strings.TrimPrefix(string(kv.Key), takenPrefix)] = t.Machine
		}
	}
	var waiting []string
	for _, name := range slices.Sorted(maps.Keys(members)) {
		if machine, ok := have[name]; !ok || machine != members[name] {
			waiting = append(waiting, name)
		}
	}
	return waiting, nil
}

// Start starts a rotation of the peer keys. It returns [ErrUnderWay] if a rotation is in progress.
func (r *Runner) Start(ctx context.Context) (Status, error) {
	return r.start(ctx, func(rec *record) error {
		stages, err := pki.PlanRotation(r.cfg.Dir, r.cfg.Now())
		if err != nil {
			return err
		}
		keys, err := pki.Export(r.cfg.Dir)
		if err != nil {
			return err
		}
		rec.Sealed, err = seal(stages, keys)
		return err
	})
}

// start writes the record of a new rotation. plan adds the keys to it.
func (r *Runner) start(ctx context.Context, plan func(*record) error) (Status, error) {
	rec, mod, err := r.read(ctx)
	if err != nil {
		return Status{}, err
	}
	if rec != nil && rec.Stage != StageDone {
		return Status{}, fmt.Errorf("start rotation: %w, at stage %s since %s", ErrUnderWay, rec.Stage, rec.Started.Format(time.DateTime))
	}
	id := make([]byte, 8)
	if _, err := rand.Read(id); err != nil {
		return Status{}, fmt.Errorf("generate rotation ID: %w", err)
	}
	began := record{
		ID: hex.EncodeToString(id), Stage: StageTrust, Started: r.cfg.Now().UTC().Truncate(time.Second),
		By: r.cfg.Name,
	}
	if err := plan(&began); err != nil {
		return Status{}, fmt.Errorf("start rotation: %w", err)
	}
	written, err := r.write(ctx, began, mod)
	switch {
	case err != nil:
		return Status{}, err
	case !written:
		return Status{}, fmt.Errorf("start rotation: %w", ErrUnderWay)
	}
	return r.Status(ctx)
}

// Status returns the progress of the latest rotation.
func (r *Runner) Status(ctx context.Context) (Status, error) {
	rec, _, err := r.read(ctx)
	if err != nil || rec == nil {
		return Status{}, err
	}
	waiting, err := r.waiting(ctx, rec)
	if err != nil {
		return Status{}, err
	}
	s := Status{ID: rec.ID, Stage: rec.Stage, Started: rec.Started, By: rec.By, Waiting: waiting}
	if rec.Full != nil {
		s.All, s.GraceEnds, s.Affected, s.Problem = true, rec.Full.GraceEnds, rec.Full.Affected, rec.Full.Problem
	}
	return s, nil
}

func (r *Runner) read(ctx context.Context) (*record, int64, error) {
	result, err := r.cfg.Store.Range(ctx, store.RangeRequest{Key: []byte(recordKey)})
	if err != nil {
		return nil, 0, fmt.Errorf("read rotation: %w", err)
	}
	if len(result.KVs) == 0 {
		return nil, 0, nil
	}
	var rec record
	if err := json.Unmarshal(result.KVs[0].Value, &rec); err != nil {
		return nil, 0, fmt.Errorf("read rotation: %w", err)
	}
	if rec.Stage.order() < 0 {
		return nil, 0, fmt.Errorf("read rotation: stage %.40q is not known to this version", rec.Stage)
	}
	return &rec, result.KVs[0].ModRevision, nil
}

// write replaces the record if its revision is still mod.
func (r *Runner) write(ctx context.Context, rec record, mod int64) (bool, error) {
	value, err := json.Marshal(rec)
	if err != nil {
		return false, fmt.Errorf("encode rotation: %w", err)
	}
	result, err := r.cfg.Store.Txn(ctx, store.Txn{
		If:   []store.Compare{{Key: []byte(recordKey), Target: store.TargetMod, Relation: store.Equal, Int: mod}},
		Then: []store.Op{{Kind: store.OpPut, Key: []byte(recordKey), Value: value}},
	})
	if err != nil {
		return false, fmt.Errorf("write rotation: %w", err)
	}
	return result.Succeeded, nil
}
