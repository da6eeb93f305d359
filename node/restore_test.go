package node

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/mootkube/moot/gossip/store"
)

// TestRestoreLargeObjects restores objects of the maximum request size, whatever precedes them in
// the backup, and one that a merge made even larger.
func TestRestoreLargeObjects(t *testing.T) {
	d := newDaemon(t)
	cfg := store.DefaultConfig(t.TempDir())
	cfg.MaxRequestBytes *= 2
	db := runStoreWith(t, cfg)
	d.controls.Store = db
	d.control.open(d.controls)
	want := map[string]string{}
	add := func(name string, size int) {
		key := "/registry/secrets/default/" + name
		want[key] = object("Secret", name, strings.Repeat("x", size))
		put(t, db, key, want[key])
	}
	add("a", 200<<10)
	add("b", 1_398_104) // 1 MiB in base64
	add("c", 200<<10)
	add("d", store.MaxRequestBytes-200)
	add("e", 1)
	living := filepath.Join(t.TempDir(), "backup")
	if _, err := d.Backup(t.Context(), living, func(int64) {}); err != nil {
		t.Fatal(err)
	}
	d.controls.Store = d.db
	if err := d.Restore(t.Context(), living, false, func(string) {}); err != nil {
		t.Errorf("restore into a running cluster: %v", err)
	}
	wantContent(t, d.db, want)

	add("f", store.MaxRequestBytes+1)
	d.controls.Store = db
	path := filepath.Join(t.TempDir(), "backup")
	if _, err := d.Backup(t.Context(), path, func(int64) {}); err != nil {
		t.Fatal(err)
	}
	into := DefaultConfig()
	into.DataDir, into.NodeName = filepath.Join(t.TempDir(), "moot"), "m1"
	if _, err := RestoreBackup(t.Context(), into, path, false, func(string) {}); err != nil {
		t.Fatal(err)
	}
	wantContent(t, runStore(t, into.storeDir()), want)
}
