package control

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/mootkube/moot/gossip/store"
	"github.com/mootkube/moot/gossip/store/storetest"
	"github.com/mootkube/moot/node/backup"
	"github.com/mootkube/moot/node/datadir"
	"github.com/mootkube/moot/node/join"
	"github.com/mootkube/moot/node/pki"
)

// fill writes keys of every kind, more than one backup page.
func fill(t *testing.T, db *store.Store) map[string]string {
	t.Helper()
	want := map[string]string{}
	for i := range 266 {
		key := fmt.Sprintf("/registry/configmaps/default/c%03d", i)
		want[key] = object("ConfigMap", fmt.Sprintf("c%03d", i), strings.Repeat("x", i))
		storetest.Put(t, db, key, want[key])
	}
	storetest.Put(t, db, "/registry/events/default/e1", object("Event", "e1", "gone at a restart"))
	storetest.Put(t, db, "/registry/ranges/serviceips", object("RangeAllocation", "", "this node's alone"))
	return want
}

func TestBackupGetsItsNameWithoutLinks(t *testing.T) {
	dir := t.TempDir()
	temp, name := filepath.Join(dir, "temp"), filepath.Join(dir, "name")
	noLinks := func(path, name string) error {
		return &os.LinkError{Op: "link", Old: path, New: name, Err: syscall.EPERM} // as on FAT under Linux
	}
	for _, text := range []string{"first", "second"} {
		if err := os.WriteFile(temp, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := publishFile(temp, name, noLinks); text == "first" && err != nil || text == "second" && !errors.Is(err, fs.ErrExist) {
			t.Errorf("%s: %v", text, err)
		}
	}
	if got, err := os.ReadFile(name); err != nil || string(got) != "first" {
		t.Errorf("the file contains %q, %v", got, err)
	}
}

func TestBackupAndRestore(t *testing.T) {
	d := newDaemon(t)
	d.control.Open(d.controls)
	want := fill(t, d.db)
	token, err := d.CreateToken(t.Context(), NewToken{TTL: time.Hour})
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(t.TempDir(), "backup")
	summary, err := d.Backup(t.Context(), path, func(int64) {})
	if err != nil {
		t.Fatal(err)
	}
	if summary.Header.Cluster != d.controls.ID || summary.Header.Settings != d.controls.Settings || summary.Header.Revision == 0 {
		t.Errorf("header %+v", summary.Header)
	}
	info, err := os.Stat(path)
	if err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("mode %v: %v", info.Mode(), err)
	}
	if _, err := d.Backup(t.Context(), path, func(int64) {}); err == nil || !strings.Contains(err.Error(), "exists already") {
		t.Errorf("over an existing file: %v", err)
	}
	if entries, err := os.ReadDir(filepath.Dir(path)); err != nil || len(entries) != 1 {
		t.Errorf("files next to the backup: %v, %v", entries, err)
	}

	cfg := backup.Target{DataDir: filepath.Join(t.TempDir(), "moot"), NodeName: "m1"}
	say := func(string) {}
	restored, err := backup.Restore(t.Context(), cfg, path, false, say)
	if err != nil {
		t.Fatal(err)
	}
	if restored.Keys != len(want) {
		t.Errorf("restored %d keys, want %d", restored.Keys, len(want))
	}
	db := storetest.Run(t, datadir.Store(cfg.DataDir))
	wantContent(t, db, want)
	if db.Origin() == d.db.Origin() {
		t.Error("the restored store has the old one's incarnation")
	}
	members, err := join.NewRegistry(db, time.Now).List(t.Context())
	if err != nil || len(members) != 1 || members[0].Name != "m1" {
		t.Errorf("members %+v: %v", members, err)
	}
	if tokens, err := join.NewTokens(db, time.Now).List(t.Context()); err != nil || len(tokens) != 0 {
		t.Errorf("the old cluster's token %s is still valid: %v", token.ID, err)
	}
	old, err := pki.Export(d.controls.PKIDir)
	if err != nil {
		t.Fatal(err)
	}
	now, err := pki.Export(datadir.PKI(cfg.DataDir))
	if err != nil {
		t.Fatal(err)
	}
	if string(old.CAKey) != string(now.CAKey) || string(old.ServiceAccountKey) != string(now.ServiceAccountKey) {
		t.Error("the restore changed the keys, which invalidates the old cluster's kubeconfigs and tokens")
	}
	renewed := backup.Target{DataDir: filepath.Join(t.TempDir(), "moot"), NodeName: "m1"}
	if _, err := backup.Restore(t.Context(), renewed, path, true, say); err != nil {
		t.Fatal(err)
	}
	other, err := pki.Export(datadir.PKI(renewed.DataDir))
	if err != nil {
		t.Fatal(err)
	}
	if string(old.CAKey) == string(other.CAKey) || string(old.FrontProxyKey) == string(other.FrontProxyKey) || string(old.ServiceAccountKey) == string(other.ServiceAccountKey) {
		t.Error("a restore with new keys kept some of the old keys")
	}
	if old.ClusterID() == now.ClusterID() {
		t.Error("the restored cluster has the old cluster's ID")
	}
	m, err := datadir.LoadMembership(cfg.DataDir)
	if err != nil || m == nil || !m.Complete || m.ClusterCIDR != d.controls.Settings.ClusterCIDR || m.Name != "m1" {
		t.Errorf("membership %+v: %v", m, err)
	}
	if _, err := backup.Restore(t.Context(), cfg, path, false, say); err == nil || !strings.Contains(err.Error(), "holds a node already") {
		t.Errorf("into the same directory: %v", err)
	}
	unlock, err := datadir.Lock(cfg.DataDir)
	if err != nil {
		t.Fatal(err)
	}
	defer unlock()
	if _, err := backup.Restore(t.Context(), cfg, path, false, say); err == nil || !strings.Contains(err.Error(), "--into-living") {
		t.Errorf("into the directory of a running node: %v", err)
	}
}

func TestRestoreUpdatesOwnerReferences(t *testing.T) {
	d := newDaemon(t)
	d.control.Open(d.controls)
	const owner, owned = "/registry/apps/d/a", "/registry/secrets/d/s"
	made := func(uid, of string) string {
		return fmt.Sprintf(`{"apiVersion":"v1","metadata":{"ownerReferences":[{"uid":%q}],"uid":%q}}`, of, uid)
	}
	storetest.Put(t, d.db, owner, made("old", "x"))
	storetest.Put(t, d.db, owned, made("s", "old"))
	path := filepath.Join(t.TempDir(), "backup")
	if _, err := d.Backup(t.Context(), path, func(int64) {}); err != nil {
		t.Fatal(err)
	}
	storetest.Put(t, d.db, owner, made("new", "x"))
	if _, err := d.db.Txn(t.Context(), store.Txn{Then: []store.Op{{Kind: store.OpDelete, Key: []byte(owned)}}}); err != nil {
		t.Fatal(err)
	}
	if err := d.Restore(t.Context(), path, false, func(string) {}); err != nil {
		t.Fatal(err)
	}
	for key, want := range map[string]string{owner: made("new", "x"), owned: made("s", "new")} {
		found, err := d.db.Range(t.Context(), store.RangeRequest{Key: []byte(key)})
		if err != nil || len(found.KVs) != 1 || string(found.KVs[0].Value) != want {
			t.Errorf("%s: %+v, want %s: %v", key, found.KVs, want, err)
		}
	}
}

func TestRestoreIntoLiving(t *testing.T) {
	d := newDaemon(t)
	d.control.Open(d.controls)
	want := fill(t, d.db)
	owned := `{"apiVersion":"v1","kind":"Pod","metadata":{"name":"p","ownerReferences":[{"controller":true}]}}`
	storetest.Put(t, d.db, "/registry/pods/default/owned", owned)
	storetest.Put(t, d.db, "/registry/pods/default/bare", object("Pod", "bare", ""))
	storetest.Put(t, d.db, "/registry/minions/n9", object("Node", "n9", ""))
	path := filepath.Join(t.TempDir(), "backup")
	if _, err := d.Backup(t.Context(), path, func(int64) {}); err != nil {
		t.Fatal(err)
	}

	// Change one object, delete one and add one.
	storetest.Put(t, d.db, "/registry/configmaps/default/c001", object("ConfigMap", "c001", "changed"))
	for _, key := range []string{"/registry/configmaps/default/c002", "/registry/pods/default/owned", "/registry/pods/default/bare", "/registry/minions/n9"} {
		if _, err := d.db.Txn(t.Context(), store.Txn{Then: []store.Op{{Kind: store.OpDelete, Key: []byte(key)}}}); err != nil {
			t.Fatal(err)
		}
	}
	storetest.Put(t, d.db, "/registry/configmaps/default/new", object("ConfigMap", "new", ""))
	later := storetest.Content(t, d.db)

	var said string
	say := func(text string) { said = text }
	if err := d.Restore(t.Context(), path, true, say); err != nil {
		t.Fatal(err)
	}
	wantContent(t, d.db, later)
	if want := "would restore 2 missing and 1 different keys"; !strings.Contains(said, want) {
		t.Errorf("reported %q, want %q", said, want)
	}
	if err := d.Restore(t.Context(), path, false, say); err != nil {
		t.Fatal(err)
	}
	want["/registry/configmaps/default/new"] = object("ConfigMap", "new", "")
	bare := storetest.Content(t, d.db)["/registry/pods/default/bare"]
	if !strings.Contains(bare, `"name":"bare"`) || strings.Contains(bare, "uid-bare") {
		t.Errorf("a deleted pod was restored as %s", bare)
	}
	want["/registry/pods/default/bare"] = bare
	wantContent(t, d.db, want)
	if want := "restored 2 missing and 1 different keys"; !strings.HasPrefix(said, want) || !strings.Contains(said, "2 skipped") {
		t.Errorf("reported %q, want %q", said, want)
	}
}

// An incomplete or damaged backup changes nothing.
func TestRestoreRefuses(t *testing.T) {
	d := newDaemon(t)
	d.control.Open(d.controls)
	fill(t, d.db)
	dir := t.TempDir()
	path := filepath.Join(dir, "backup")
	if _, err := d.Backup(t.Context(), path, func(int64) {}); err != nil {
		t.Fatal(err)
	}
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	storetest.Put(t, d.db, "/registry/configmaps/default/c001", object("ConfigMap", "c001", "changed"))
	before := storetest.Content(t, d.db)
	spoiled := append([]byte(nil), data...)
	spoiled[len(data)/2] ^= 1
	for name, data := range map[string][]byte{"cut": data[:len(data)-5], "changed": spoiled, "other": []byte("apiVersion: v1\n")} {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, data, 0o600); err != nil {
			t.Fatal(err)
		}
		cfg := backup.Target{DataDir: filepath.Join(dir, name+"-data"), NodeName: "m1"}
		if _, err := backup.Restore(t.Context(), cfg, path, false, func(string) {}); !errors.Is(err, backup.ErrDamaged) && !errors.Is(err, backup.ErrNotABackup) {
			t.Errorf("%s: offline: %v", name, err)
		}
		if _, err := os.Stat(cfg.DataDir); err == nil {
			t.Errorf("%s: the data directory was created", name)
		}
		if err := d.Restore(t.Context(), path, false, func(string) {}); err == nil || !strings.Contains(err.Error(), "backup") {
			t.Errorf("%s: restore into a running cluster: %v", name, err)
		}
	}
	wantContent(t, d.db, before)
	if entries, err := filepath.Glob(filepath.Join(d.controls.SpoolDir, ".restore-*")); err != nil || len(entries) != 0 {
		t.Errorf("left behind: %v, %v", entries, err)
	}
}

// A backup that fails midway reports why and leaves no file.
func TestBackupThatBreaks(t *testing.T) {
	d := newDaemon(t)
	fill(t, d.db)
	d.controls.Store = breaking{d.db}
	d.control.Open(d.controls)
	path := filepath.Join(t.TempDir(), "backup")
	if _, err := d.Backup(t.Context(), path, func(int64) {}); err == nil || !strings.Contains(err.Error(), "longer than history is retained") {
		t.Errorf("error %v", err)
	}
	if entries, err := os.ReadDir(filepath.Dir(path)); err != nil || len(entries) != 0 {
		t.Errorf("left behind: %v, %v", entries, err)
	}
}

// breaking is a store whose history is compacted after the first page.
type breaking struct{ *store.Store }

func (b breaking) Range(ctx context.Context, req store.RangeRequest) (store.RangeResult, error) {
	if req.Revision > 0 && len(req.Key) > 1 {
		return store.RangeResult{}, store.ErrCompacted
	}
	return b.Store.Range(ctx, req)
}

// An interrupted restore leaves a directory that no daemon starts from.
func TestInterruptedRestore(t *testing.T) {
	d := newDaemon(t)
	d.control.Open(d.controls)
	fill(t, d.db)
	path := filepath.Join(t.TempDir(), "backup")
	if _, err := d.Backup(t.Context(), path, func(int64) {}); err != nil {
		t.Fatal(err)
	}
	cfg := backup.Target{DataDir: filepath.Join(t.TempDir(), "moot"), NodeName: "m1"}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := backup.Restore(ctx, cfg, path, false, func(string) {}); !errors.Is(err, context.Canceled) {
		t.Fatalf("error %v", err)
	}
	if _, err := pki.Ensure(datadir.PKI(cfg.DataDir), testParams(), time.Now()); err == nil || !strings.Contains(err.Error(), "interrupted") {
		t.Errorf("a daemon would start from a partial restore: %v", err)
	}
	if _, err := backup.Restore(t.Context(), cfg, path, false, func(string) {}); err == nil {
		t.Error("a restore over a partial restore succeeded")
	}
}

// TestRestoreLargeObjects restores objects of the maximum request size, whatever precedes them in
// the backup, and one that a merge made even larger.
func TestRestoreLargeObjects(t *testing.T) {
	d := newDaemon(t)
	cfg := store.DefaultConfig(t.TempDir())
	cfg.MaxRequestBytes *= 2
	db := storetest.RunWith(t, cfg)
	d.controls.Store = db
	d.control.Open(d.controls)
	want := map[string]string{}
	add := func(name string, size int) {
		key := "/registry/secrets/default/" + name
		want[key] = object("Secret", name, strings.Repeat("x", size))
		storetest.Put(t, db, key, want[key])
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
	into := backup.Target{DataDir: filepath.Join(t.TempDir(), "moot"), NodeName: "m1"}
	if _, err := backup.Restore(t.Context(), into, path, false, func(string) {}); err != nil {
		t.Fatal(err)
	}
	wantContent(t, storetest.Run(t, datadir.Store(into.DataDir)), want)
}
