package control

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/mootkube/moot/gossip/store"
	"github.com/mootkube/moot/gossip/store/storetest"
	"github.com/mootkube/moot/node/join"
	"github.com/mootkube/moot/node/pki"
	"github.com/mootkube/moot/node/pki/rotation"
)

// daemon is a control socket over a real store and real keys.
type daemon struct {
	Client
	t        *testing.T
	db       *store.Store
	controls *Controls
	control  *Server
}

type leaver struct{ err error }

func (l leaver) Leave(_ context.Context, say func(string)) error { say("handing over"); return l.err }

func (l leaver) Remove(_ context.Context, name string, _ bool, say func(string)) error {
	say("removing " + name)
	return l.err
}

func newDaemon(t *testing.T) *daemon {
	t.Helper()
	dir := t.TempDir()
	keys, err := pki.Ensure(filepath.Join(dir, "pki"), testParams(), time.Now())
	if err != nil {
		t.Fatal(err)
	}
	identity, err := keys.PeerIdentity()
	if err != nil {
		t.Fatal(err)
	}
	db := storetest.Run(t, filepath.Join(dir, "store"))
	runner, err := rotation.New(rotation.Config{
		Name: "n1", Machine: "machine", Dir: filepath.Join(dir, "pki"), Store: db,
		Members: func(context.Context) (map[string]string, error) { return map[string]string{"n1": "machine"}, nil },
		Leads:   func() bool { return true }, Taken: func(context.Context, rotation.Stage) error { return nil },
		Now: time.Now, Log: slog.New(slog.DiscardHandler), Every: time.Second,
	})
	if err != nil {
		t.Fatal(err)
	}
	d := &daemon{Client: Client{Socket: filepath.Join(dir, "moot.sock")}, t: t, db: db, control: NewServer(func(context.Context) Status { return Status{Node: "n1"} })}
	d.controls = &Controls{
		Cluster: leaver{}, Store: db, Tokens: join.NewTokens(db, time.Now), Rotation: runner, Pin: identity.Pin,
		Address: netip.MustParseAddrPort("192.0.2.1:7443"), ID: keys.Cluster, Node: "n1", PKIDir: filepath.Join(dir, "pki"), SpoolDir: dir,
		Settings: join.Settings{
			ClusterCIDR: join.Networks{First: netip.MustParsePrefix("10.44.0.0/16")}, ServiceCIDR: join.Networks{First: netip.MustParsePrefix("10.43.0.0/16")}, ClusterDomain: "cluster.local",
		},
	}
	ctx, cancel := context.WithCancel(context.Background())
	ready, done := make(chan struct{}), make(chan error, 1)
	go func() {
		done <- d.control.Serve(ctx, d.Socket, func() { close(ready) })
	}()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	select {
	case <-ready:
	case err := <-done:
		t.Fatal(err)
	}
	return d
}

func wantContent(t *testing.T, db *store.Store, want map[string]string) {
	t.Helper()
	got := storetest.Content(t, db)
	for key, value := range want {
		if got[key] != value {
			t.Errorf("%s is %.80q, want %.80q", key, got[key], value)
		}
	}
	for key := range got {
		if _, ok := want[key]; !ok {
			t.Errorf("%s should not be there", key)
		}
	}
}

func object(kind, name, spec string) string {
	return fmt.Sprintf(`{"apiVersion":"v1","kind":%q,"metadata":{"name":%q,"uid":"uid-%s"},"spec":%q}`, kind, name, name, spec)
}

func TestControlTokens(t *testing.T) {
	d := newDaemon(t)
	if _, err := d.Tokens(t.Context()); err == nil || !strings.Contains(err.Error(), "starting") {
		t.Errorf("before the components are ready: %v", err)
	}
	d.control.Open(d.controls)
	made, err := d.CreateToken(t.Context(), NewToken{TTL: time.Hour, Description: "for n2"})
	if err != nil {
		t.Fatal(err)
	}
	token, err := join.ParseToken(made.Token)
	if err != nil || token.ID != made.ID || made.Address != "192.0.2.1:7443" {
		t.Errorf("created %+v: %v", made.TokenInfo, err)
	}
	list, err := d.Tokens(t.Context())
	if err != nil || len(list) != 1 || list[0].Description != "for n2" || list[0].Rotated {
		t.Errorf("tokens %+v: %v", list, err)
	}
	if limited, err := d.CreateToken(t.Context(), NewToken{Uses: 2}); err != nil || limited.MaxUses != 2 {
		t.Errorf("created %+v: %v", limited.TokenInfo, err)
	}
	if err := d.RevokeToken(t.Context(), made.ID); err != nil {
		t.Error(err)
	}
	if err := d.RevokeToken(t.Context(), made.ID); err == nil || !strings.Contains(err.Error(), "no such token") {
		t.Errorf("revoke again: %v", err)
	}
	if _, err := d.CreateToken(t.Context(), NewToken{TTL: -time.Hour}); err == nil {
		t.Error("created a token with a negative TTL")
	}
	d.control.Open(nil)
	if _, err := d.Tokens(t.Context()); err == nil {
		t.Error("a request succeeded while the daemon was stopping")
	}
}

func TestControlFollows(t *testing.T) {
	d := newDaemon(t)
	d.control.Open(d.controls)
	var said []string
	say := func(text string) { said = append(said, text) }
	if err := d.Leave(t.Context(), say); err != nil {
		t.Error(err)
	}
	d.controls.Cluster = leaver{errors.New("it lives")}
	if err := d.Remove(t.Context(), "n3", false, say); err == nil || err.Error() != "it lives" {
		t.Errorf("error %v", err)
	}
	if got := strings.Join(said, "; "); got != "handing over; removing n3" {
		t.Errorf("reported %q", got)
	}
	s, err := d.RotateKeys(t.Context())
	if err != nil || s.Stage != rotation.StageTrust {
		t.Errorf("rotation %+v: %v", s, err)
	}
	if _, err := d.RotateKeys(t.Context()); err == nil || !strings.Contains(err.Error(), "under way") {
		t.Errorf("another rotation: %v", err)
	}
	status, err := FetchStatus(t.Context(), d.Socket)
	if err != nil || status.Rotation == nil || status.Rotation.ID != s.ID {
		t.Errorf("status %+v: %v", status.Rotation, err)
	}
	if list, err := d.Conflicts(t.Context(), false); err != nil || len(list) != 0 {
		t.Errorf("conflicts %v: %v", list, err)
	}
	if _, err := (Client{Socket: d.Socket + ".none"}).Tokens(t.Context()); !errors.Is(err, ErrNotRunning) {
		t.Errorf("without a daemon: %v", err)
	}
}

func TestStatusCountsTheConflictsThatAreListed(t *testing.T) {
	d := newDaemon(t)
	d.control.Open(d.controls)
	storetest.Put(t, d.db, store.ConflictPrefix+"1", `{"key":"/registry/configmaps/d/c","path":".data[\"a\"]"}`)
	storetest.Put(t, d.db, store.ConflictPrefix+"2", `{"key":"/registry/pods/d/p","path":".status.phase"}`)
	if list, err := d.Conflicts(t.Context(), false); err != nil || len(list) != 2 || list[0].Observed == list[1].Observed {
		t.Fatalf("conflicts %+v: %v", list, err)
	}
	if status, err := FetchStatus(t.Context(), d.Socket); err != nil || status.Conflicts != 1 {
		t.Errorf("%d conflicts: %v", status.Conflicts, err)
	}
}

func testParams() pki.Params {
	return pki.Params{
		NodeName: "n1", NodeIPs: []netip.Addr{netip.MustParseAddr("192.0.2.1")},
		ServiceIP: netip.MustParseAddr("10.43.0.1"), ClusterDomain: "cluster.local", APIPort: 6443,
	}
}
