package rotation

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/mootkube/moot/gossip/store"
)

// Stage is a step of a rotation.
type Stage string

// The stages of a rotation, in order.
const (
	StageTrust Stage = "trust" // the new keys are accepted, the old ones used
	StageIssue Stage = "issue" // the new keys are used, the old ones accepted
	StageDrop  Stage = "drop"  // only the new keys remain
	StageDone  Stage = "done"
)

// Status is the progress of the latest rotation, for users.
type Status struct {
	ID      string    `json:"id,omitempty"` // empty: there was none
	Stage   Stage     `json:"stage,omitempty"`
	Started time.Time `json:"started,omitzero"`
	By      string    `json:"by,omitempty"`
	Waiting []string  `json:"waiting,omitempty"` // members that have not applied the stage

	// The remaining fields are for full rotations.

	All       bool      `json:"all,omitempty"`
	GraceEnds time.Time `json:"graceEnds,omitzero"` // known once all members use the new keys
	Problem   string    `json:"problem,omitempty"`  // why the leader cannot continue
	Affected  []string  `json:"affected,omitempty"` // credentials that their users have to fetch again
}

// InTurn reports whether members apply the stage one at a time, in the order of Waiting. A full
// rotation restarts them, and two nodes that change their WireGuard keys at the same moment delay
// each other's packets for seconds.
func (s Status) InTurn() bool { return s.All || s.Stage == StageIssue }

// ErrUnderWay means that a rotation is in progress.
var ErrUnderWay = errors.New("a rotation is under way")

// Store is the part of the replicated store that a rotation needs.
type Store interface {
	Range(ctx context.Context, req store.RangeRequest) (store.RangeResult, error)
	Txn(ctx context.Context, t store.Txn) (store.TxnResult, error)
}

// Config configures a [Runner]. All fields except Kubernetes are required.
type Config struct {
	Name    string // this member's
	Machine string // this member's machine ID
	Dir     string // the key directory, as for pki.Ensure
	Store   Store
	// Members returns the machine IDs of all members by name, including this one.
	Members func(ctx context.Context) (map[string]string, error)
	// Leads reports whether this member is the leader, which advances the rotation.
	Leads func() bool
	// Taken is called after new keys were written to Dir. It starts using them.
	Taken func(context.Context, Stage) error
	// Kubernetes is needed for full rotations.
	Kubernetes Kubernetes
	Now        func() time.Time
	Log        *slog.Logger
	Every      time.Duration // polling interval for the record, such as 2 s
}
