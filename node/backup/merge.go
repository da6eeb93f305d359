package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"k8s.io/apimachinery/pkg/util/uuid"

	"github.com/mootkube/moot/gossip/store"
	"github.com/mootkube/moot/node/pki"
)

const (
	restoreBytes = 256 << 10 // per transaction, unless a single key and value are larger
	restoreKeys  = 128       // per transaction
	restoreTries = 20        // attempts for a key that others keep writing
)

// restoreReport counts the outcomes for the keys of a backup.
type restoreReport struct {
	added, changed, same, skipped int
	dry                           bool
}

func (r *restoreReport) count(v Verdict) {
	*map[Verdict]*int{Add: &r.added, Change: &r.changed, Same: &r.same, Skip: &r.skipped}[v]++
}

func (r *restoreReport) String() string {
	verb := "restored"
	if r.dry {
		verb = "would restore"
	}
	return fmt.Sprintf("%s %d missing and %d different keys; %d unchanged; %d skipped (machine-specific, regenerated, terminating or now bound elsewhere)",
		verb, r.added, r.changed, r.same, r.skipped)
}

// Merge applies a backup to a running cluster as new writes, and calls say with its progress. If dry
// is set, it only reports.
func Merge(ctx context.Context, s mergeStore, material pki.Material, file io.ReadSeeker, dry bool, say func(string)) error {
	report := &restoreReport{dry: dry}
	if err := mergeBackup(ctx, s, material, file, report, say); err != nil {
		return fmt.Errorf("%w; progress so far: %s", err, report)
	}
	say(report.String())
	return nil
}

// mergeStore is the subset of the store that a restore needs.
type mergeStore interface {
	Range(ctx context.Context, req store.RangeRequest) (store.RangeResult, error)
	Txn(ctx context.Context, t store.Txn) (store.TxnResult, error)
}

// mergeBackup writes the keys that are missing or different, one at a time and with
// compare-and-swap. It deletes nothing.
func mergeBackup(ctx context.Context, s mergeStore, material pki.Material, file io.ReadSeeker, report *restoreReport, say func(string)) error {
	newUIDs := map[string]string{} // UID in the backup -> current UID, for recreated objects
	err := eachKey(file, func(key, backedUp []byte) error {
		have, err := s.Range(ctx, store.RangeRequest{Key: key})
		if err != nil || len(have.KVs) == 0 {
			return err
		}
		if then, now := UID(backedUp), UID(have.KVs[0].Value); then != "" && now != "" && then != now {
			newUIDs[then] = now
		}
		return nil
	})
	if err != nil {
		return err
	}
	lastReport := time.Now()
	return eachKey(file, func(key, backedUp []byte) error {
		if err := mergeKey(ctx, s, material, key, WithOwners(backedUp, newUIDs), report); err != nil {
			return err
		}
		if time.Since(lastReport) > progressEvery {
			lastReport = time.Now()
			say(report.String())
		}
		return nil
	})
}

// eachKey verifies a backup and then calls do for each of its keys.
func eachKey(file io.ReadSeeker, do func(key, value []byte) error) error {
	in, err := verified(file)
	if err != nil {
		return err
	}
	defer in.Close()
	for {
		key, value, err := in.Next()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		if err := do(key, value); err != nil {
			return fmt.Errorf("restore %s: %w", key, err)
		}
	}
}

// hasStaleToken reports whether an object is a Secret whose token was not signed with the cluster's
// key.
func hasStaleToken(value []byte, material pki.Material) bool {
	token := Token(value)
	return token != "" && !material.Issued(token)
}

func mergeKey(ctx context.Context, s mergeStore, material pki.Material, key, backedUp []byte, report *restoreReport) error {
	stale := hasStaleToken(backedUp, material)
	if stale {
		backedUp = WithoutToken(backedUp)
	}
	for range restoreTries {
		have, err := s.Range(ctx, store.RangeRequest{Key: key})
		if err != nil {
			return err
		}
		var current []byte
		var mod int64
		if len(have.KVs) == 1 {
			current, mod = have.KVs[0].Value, have.KVs[0].ModRevision
		}
		value, verdict := Place(string(key), backedUp, current, string(uuid.NewUUID()))
		if stale && current != nil {
			verdict = Skip // keep the token that is in use
		}
		if report.dry || verdict == Same || verdict == Skip {
			report.count(verdict)
			return nil
		}
		done, err := s.Txn(ctx, store.Txn{
			If:   []store.Compare{{Key: key, Target: store.TargetMod, Relation: store.Equal, Int: mod}},
			Then: []store.Op{{Kind: store.OpPut, Key: key, Value: value}},
		})
		if err != nil {
			return err
		}
		if done.Succeeded {
			report.count(verdict)
			return nil
		}
	}
	return errors.New("too many concurrent writes to this key")
}

// verified verifies a whole backup and returns a reader at its start.
func verified(file io.ReadSeeker) (*Reader, error) {
	for _, check := range []bool{true, false} {
		if _, err := file.Seek(0, io.SeekStart); err != nil {
			return nil, fmt.Errorf("read backup: %w", err)
		}
		if check {
			if _, err := Verify(file); err != nil {
				return nil, err
			}
		}
	}
	return NewReader(file)
}
