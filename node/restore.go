package node

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"time"

	"k8s.io/apimachinery/pkg/util/uuid"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/store"
	"github.com/mootkube/moot/node/api"
	"github.com/mootkube/moot/node/backup"
	"github.com/mootkube/moot/node/join"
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

func (r *restoreReport) count(v backup.Verdict) {
	*map[backup.Verdict]*int{backup.Add: &r.added, backup.Change: &r.changed, backup.Same: &r.same, backup.Skip: &r.skipped}[v]++
}

func (r *restoreReport) String() string {
	verb := "restored"
	if r.dry {
		verb = "would restore"
	}
	return fmt.Sprintf("%s %d missing and %d different keys; %d unchanged; %d skipped (machine-specific, regenerated, terminating or now bound elsewhere)",
		verb, r.added, r.changed, r.same, r.skipped)
}

// receiveBackup applies an uploaded backup to the running cluster as new writes. It spools the
// backup to a temporary file and verifies it first.
func receiveBackup(r *http.Request, on *Controls, say func(string)) error {
	spool, err := os.CreateTemp(on.SpoolDir, ".restore-")
	if err != nil {
		return fmt.Errorf("write the backup to a temporary file: %w", err)
	}
	defer spool.Close()                             //nolint:errcheck // it is a copy
	if err := os.Remove(spool.Name()); err != nil { // the file disappears with its descriptor, even after a crash
		return fmt.Errorf("write the backup to a temporary file: %w", err)
	}
	if _, err := io.Copy(spool, r.Body); err != nil {
		return fmt.Errorf("write the backup to a temporary file: %w", err)
	}
	report := &restoreReport{dry: r.URL.Query().Get("dry-run") == "true"}
	material, err := pki.Export(on.PKIDir)
	if err != nil {
		return err
	}
	if err := mergeBackup(r.Context(), on.Store, material, spool, report, say); err != nil {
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
		if then, now := backup.UID(backedUp), backup.UID(have.KVs[0].Value); then != "" && now != "" && then != now {
			newUIDs[then] = now
		}
		return nil
	})
	if err != nil {
		return err
	}
	lastReport := time.Now()
	return eachKey(file, func(key, backedUp []byte) error {
		if err := mergeKey(ctx, s, material, key, backup.WithOwners(backedUp, newUIDs), report); err != nil {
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
	token := backup.Token(value)
	return token != "" && !material.Issued(token)
}

func mergeKey(ctx context.Context, s mergeStore, material pki.Material, key, backedUp []byte, report *restoreReport) error {
	stale := hasStaleToken(backedUp, material)
	if stale {
		backedUp = backup.WithoutToken(backedUp)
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
		value, verdict := backup.Place(string(key), backedUp, current, string(uuid.NewUUID()))
		if stale && current != nil {
			verdict = backup.Skip // keep the token that is in use
		}
		if report.dry || verdict == backup.Same || verdict == backup.Skip {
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
func verified(file io.ReadSeeker) (*backup.Reader, error) {
	for _, check := range []bool{true, false} {
		if _, err := file.Seek(0, io.SeekStart); err != nil {
			return nil, fmt.Errorf("read backup: %w", err)
		}
		if check {
			if _, err := backup.Verify(file); err != nil {
				return nil, err
			}
		}
	}
	return backup.NewReader(file)
}

// Restored is the result of [RestoreBackup].
type Restored struct {
	Summary backup.Summary
	Keys    int
}

// RestoreBackup creates a new cluster from a backup, in the empty data directory of cfg. The
// cluster keeps the objects, the Kubernetes CAs and the service account key, so kubeconfigs and
// tokens stay valid. It gets new member keys, so survivors of the old cluster cannot mix with it.
// With newKeys all keys are new, and old kubeconfigs and tokens stop working. The daemon must be
// stopped.
func RestoreBackup(ctx context.Context, cfg Config, path string, newKeys bool, say func(string)) (Restored, error) {
	file, err := os.Open(path)
	if err != nil {
		return Restored{}, fmt.Errorf("open backup: %w", err)
	}
	defer file.Close() //nolint:errcheck // it was only read
	say("checking " + path)
	summary, err := backup.Verify(file)
	if err != nil {
		return Restored{}, err
	}
	if err := os.MkdirAll(cfg.DataDir, 0o711); err != nil {
		return Restored{}, fmt.Errorf("create directory: %w; run it with sudo, or choose another directory", err)
	}
	unlock, err := lockDir(cfg.DataDir)
	if errors.Is(err, errInUse) {
		return Restored{}, fmt.Errorf("%w; or restore into the running cluster with --into-living", err)
	}
	if err != nil {
		return Restored{}, err
	}
	defer unlock()
	if err := checkUnused(cfg.DataDir); err != nil {
		return Restored{}, err
	}
	in, err := verified(file)
	if err != nil {
		return Restored{}, err
	}
	defer in.Close()
	material := in.Material.Settled() // the new cluster does not continue a rotation
	if newKeys {
		material, err = pki.NewMaterial(time.Now())
	} else {
		material.Peers, err = pki.NewPeers(time.Now())
	}
	if err != nil {
		return Restored{}, err
	}
	pkiDir := filepath.Join(cfg.DataDir, "pki")
	if err := pki.BeginImport(pkiDir); err != nil { // from here on, the daemon refuses to start from this directory
		return Restored{}, err
	}
	keys, err := fillStore(ctx, cfg, in, material, say)
	if err != nil {
		return Restored{}, fmt.Errorf("%w; remove %s before the next try", err, cfg.DataDir)
	}
	settings := summary.Header.Settings
	if err := cfg.saveMembership(&membership{
		Name: cfg.NodeName, Number: firstNumber, ClusterCIDR: settings.ClusterCIDR, ServiceCIDR: settings.ServiceCIDR,
		ClusterDomain: settings.ClusterDomain, Kubernetes: api.Minor(), Complete: true, NodeTraffic: true,
	}); err != nil {
		return Restored{}, err
	}
	if err := pki.Import(pkiDir, material); err != nil { // now the daemon can start from it
		return Restored{}, err
	}
	return Restored{Summary: summary, Keys: keys}, nil
}

// checkUnused returns an error if a directory contains a node's state.
func checkUnused(dir string) error {
	for _, name := range []string{"store", "pki", "membership.json"} {
		if _, err := os.Lstat(filepath.Join(dir, name)); err == nil {
			return fmt.Errorf("restore into %s: it holds a node already; move it away first, or use --into-living to restore into its running cluster", dir)
		}
	}
	return nil
}

// fillStore writes a backup into a new store, with this node as the only member.
func fillStore(ctx context.Context, cfg Config, in *backup.Reader, material pki.Material, say func(string)) (keys int, err error) {
	machine, err := join.Machine(cfg.DataDir)
	if err != nil {
		return 0, err
	}
	storeCfg := store.DefaultConfig(filepath.Join(cfg.DataDir, "store"))
	storeCfg.MaxRequestBytes = crdt.MaxValueBytes // a merged object can exceed the request limit
	db, err := store.Open(storeCfg)
	if err != nil {
		return 0, err
	}
	runCtx, stop := context.WithCancel(context.WithoutCancel(ctx))
	ran := make(chan error, 1)
	go func() { ran <- db.Run(runCtx) }()
	defer func() {
		stop()
		err = errors.Join(err, <-ran, db.Close())
	}()
	if keys, err = copyKeys(ctx, db, in, material, say); err != nil {
		return keys, err
	}
	_, err = join.NewRegistry(db, time.Now).UpdateSelf(ctx, join.Self{
		Name: cfg.NodeName, Machine: machine, Number: firstNumber, Version: Version,
	}, true)
	return keys, err
}

func copyKeys(ctx context.Context, db *store.Store, in *backup.Reader, material pki.Material, say func(string)) (int, error) {
	var batch store.Txn
	lastReport, size, keys := time.Now(), 0, 0
	flush := func() error {
		if len(batch.Then) == 0 {
			return nil
		}
		if _, err := db.Txn(ctx, batch); err != nil {
			return fmt.Errorf("write store: %w", err)
		}
		keys += len(batch.Then)
		batch.Then, size = nil, 0
		if time.Since(lastReport) > progressEvery {
			lastReport = time.Now()
			say(fmt.Sprintf("wrote %d keys", keys))
		}
		return nil
	}
	for {
		key, backedUp, err := in.Next()
		if errors.Is(err, io.EOF) {
			err = flush()
			return keys, err
		}
		if err != nil {
			return keys, err
		}
		value, verdict := backup.Place(string(key), backedUp, nil, string(uuid.NewUUID()))
		if verdict == backup.Skip {
			continue // specific to the old cluster's machines
		}
		if hasStaleToken(value, material) {
			value = backup.WithoutToken(value)
		}
		if size+len(key)+len(value) > restoreBytes || len(batch.Then) >= restoreKeys {
			if err := flush(); err != nil {
				return keys, err
			}
		}
		batch.Then = append(batch.Then, store.Op{Kind: store.OpPut, Key: key, Value: value})
		size += len(key) + len(value)
	}
}
