package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"k8s.io/apimachinery/pkg/util/uuid"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/store"
	"github.com/mootkube/moot/node/datadir"
	"github.com/mootkube/moot/node/join"
	"github.com/mootkube/moot/node/pki"
	"github.com/mootkube/moot/node/version"
)

// Restored is the result of [Restore].
type Restored struct {
	Summary Summary
	Keys    int
}

// Target is the node that a backup is restored into.
type Target struct {
	DataDir, NodeName string
	Kubernetes        int // the minor version that the node will serve
}

// Restore creates a new cluster from a backup, in the empty data directory of cfg. The
// cluster keeps the objects, the Kubernetes CAs and the service account key, so kubeconfigs and
// tokens stay valid. It gets new member keys, so survivors of the old cluster cannot mix with it.
// With newKeys all keys are new, and old kubeconfigs and tokens stop working. The daemon must be
// stopped.
func Restore(ctx context.Context, cfg Target, path string, newKeys bool, say func(string)) (Restored, error) {
	file, err := os.Open(path)
	if err != nil {
		return Restored{}, fmt.Errorf("open backup: %w", err)
	}
	defer file.Close() //nolint:errcheck // it was only read
	say("checking " + path)
	summary, err := Verify(file)
	if err != nil {
		return Restored{}, err
	}
	if err := os.MkdirAll(cfg.DataDir, 0o711); err != nil {
		return Restored{}, fmt.Errorf("create directory: %w; run it with sudo, or choose another directory", err)
	}
	unlock, err := datadir.Lock(cfg.DataDir)
	if errors.Is(err, datadir.ErrInUse) {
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
	pkiDir := datadir.PKI(cfg.DataDir)
	if err := pki.BeginImport(pkiDir); err != nil { // from here on, the daemon refuses to start from this directory
		return Restored{}, err
	}
	keys, err := fillStore(ctx, cfg, in, material, say)
	if err != nil {
		return Restored{}, fmt.Errorf("%w; remove %s before the next try", err, cfg.DataDir)
	}
	settings := summary.Header.Settings
	if err := datadir.SaveMembership(cfg.DataDir, &datadir.Membership{
		Name: cfg.NodeName, Number: datadir.FirstNumber, ClusterCIDR: settings.ClusterCIDR, ServiceCIDR: settings.ServiceCIDR,
		ClusterDomain: settings.ClusterDomain, Kubernetes: cfg.Kubernetes, Complete: true, NodeTraffic: true,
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
func fillStore(ctx context.Context, cfg Target, in *Reader, material pki.Material, say func(string)) (keys int, err error) {
	machine, err := join.Machine(cfg.DataDir)
	if err != nil {
		return 0, err
	}
	storeCfg := store.DefaultConfig(datadir.Store(cfg.DataDir))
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
		Name: cfg.NodeName, Machine: machine, Number: datadir.FirstNumber, Version: version.Moot,
	}, true)
	return keys, err
}

func copyKeys(ctx context.Context, db *store.Store, in *Reader, material pki.Material, say func(string)) (int, error) {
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
		value, verdict := Place(string(key), backedUp, nil, string(uuid.NewUUID()))
		if verdict == Skip {
			continue // specific to the old cluster's machines
		}
		if hasStaleToken(value, material) {
			value = WithoutToken(value)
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
