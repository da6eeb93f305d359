package rotation

import (
	"bytes"
	"context"
	"crypto/x509"
	"encoding/json"
	"errors"
	"log/slog"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mootkube/moot/gossip/store"
	"github.com/mootkube/moot/node/pki"
)

// cluster is a set of members that share one store, which simulates replication.
type cluster struct {
	t       *testing.T
	db      *store.Store
	members []string
	leader  string
	runners map[string]*Runner
	ids     map[string]*pki.PeerIdentity
	used    map[string]int // how many times each member applied keys
}

func testTime() time.Time { return time.Date(2026, 11, 24, 12, 0, 0, 0, time.UTC) }

func testParams(name string) pki.Params {
	return pki.Params{
		NodeName: name, NodeIPs: []netip.Addr{netip.MustParseAddr("192.0.2.1")},
		ServiceIP: netip.MustParseAddr("10.43.0.1"), ClusterDomain: "cluster.local", APIPort: 6443,
	}
}

func newCluster(t *testing.T, names ...string) *cluster {
	t.Helper()
	db, err := store.Open(store.DefaultConfig(filepath.Join(t.TempDir(), "store")))
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- db.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := errors.Join(<-done, db.Close()); err != nil {
			t.Error(err)
		}
	})
	c := &cluster{t: t, db: db, members: names, leader: names[0], runners: map[string]*Runner{}, ids: map[string]*pki.PeerIdentity{}, used: map[string]int{}}
	var material *pki.Material
	for _, name := range names {
		dir := t.TempDir()
		if material != nil {
			if err := pki.Import(dir, *material); err != nil {
				t.Fatal(err)
			}
		}
		b, err := pki.Ensure(dir, testParams(name), testTime())
		if err != nil {
			t.Fatal(err)
		}
		if c.ids[name], err = b.PeerIdentity(); err != nil {
			t.Fatal(err)
		}
		if material == nil {
			m, err := pki.Export(dir)
			if err != nil {
				t.Fatal(err)
			}
			material = &m
		}
		c.start(name, dir)
	}
	return c
}

// start creates a member's runner, as its daemon does at startup.
func (c *cluster) start(name, dir string) {
	c.t.Helper()
	r, err := New(Config{
		Name: name, Machine: "machine of " + name, Dir: dir, Store: c.db,
		Members: func(context.Context) (map[string]string, error) {
			machines := map[string]string{}
			for _, name := range c.members {
				machines[name] = "machine of " + name
			}
			return machines, nil
		},
		Leads: func() bool { return c.leader == name },
		Taken: func(context.Context, Stage) error { c.used[name]++; return nil },
		Now:   testTime, Log: slog.New(slog.DiscardHandler), Every: time.Second,
	})
	if err != nil {
		c.t.Fatal(err)
	}
	c.runners[name] = r
}

func (c *cluster) step(names ...string) {
	c.t.Helper()
	for _, name := range names {
		if err := c.runners[name].step(c.t.Context()); err != nil {
			c.t.Fatalf("%s: %v", name, err)
		}
	}
}

func (c *cluster) status() Status {
	c.t.Helper()
	s, err := c.runners[c.members[0]].Status(c.t.Context())
	if err != nil {
		c.t.Fatal(err)
	}
	return s
}

func (c *cluster) wantMutualTrust() {
	c.t.Helper()
	wantMutualTrust(c.t, c.ids)
}

// wantMutualTrust checks that all members trust each other and can decrypt each other's gossip.
func wantMutualTrust(t testing.TB, ids map[string]*pki.PeerIdentity) {
	t.Helper()
	for a, i := range ids {
		_, pool, err := i.TLS()
		if err != nil {
			t.Fatal(err)
		}
		keys, err := i.GossipKeys()
		if err != nil {
			t.Fatal(err)
		}
		for b, j := range ids {
			cert, _, err := j.TLS()
			if err != nil {
				t.Fatal(err)
			}
			if _, err := cert.Leaf.Verify(x509.VerifyOptions{Roots: pool, CurrentTime: testTime()}); err != nil {
				t.Fatalf("%s does not trust %s: %v", a, b, err)
			}
			theirs, err := j.GossipKeys()
			if err != nil {
				t.Fatal(err)
			}
			if !slices.ContainsFunc(keys, func(key []byte) bool { return bytes.Equal(key, theirs[0]) }) {
				t.Fatalf("%s cannot decrypt what %s encrypts", a, b)
			}
		}
	}
}

func (c *cluster) pins() map[string]int {
	c.t.Helper()
	pins := map[string]int{}
	for _, i := range c.ids {
		pin, err := i.Pin()
		if err != nil {
			c.t.Fatal(err)
		}
		pins[pin]++
	}
	return pins
}

func TestRotation(t *testing.T) {
	c := newCluster(t, "n1", "n2", "n3")
	old := c.pins()
	c.step("n1", "n2", "n3") // nothing to do
	if s := c.status(); s.ID != "" || len(c.used) != 0 {
		t.Fatalf("a rotation started without a request: %+v", s)
	}
	s, err := c.runners["n2"].Start(t.Context())
	if err != nil || s.Stage != StageTrust || len(s.Waiting) != 3 || s.By != "n2" {
		t.Fatalf("start: %+v, %v", s, err)
	}
	if _, err := c.runners["n1"].Start(t.Context()); !errors.Is(err, ErrUnderWay) {
		t.Errorf("another start: %v", err)
	}
	// n3 is offline. The rotation waits for it, regardless of who leads and how often the others
	// poll. All members trust each other throughout.
	for range 3 {
		c.step("n1", "n2")
		c.wantMutualTrust()
	}
	if s := c.status(); s.Stage != StageTrust || !slices.Equal(s.Waiting, []string{"n3"}) {
		t.Fatalf("without n3: %+v", s)
	}
	if c.used["n1"] != 1 {
		t.Errorf("the keys of one stage were applied %d times", c.used["n1"])
	}
	c.leader = "n3"
	for range 4 {
		c.step("n3", "n1", "n2")
		c.wantMutualTrust()
	}
	if s := c.status(); s.Stage != StageDone || len(s.Waiting) != 0 {
		t.Fatalf("final status: %+v", s)
	}
	for pin, n := range c.pins() {
		if n != 3 || old[pin] != 0 {
			t.Errorf("%d members present CA %s, before %v", n, pin, old)
		}
	}
	for name, i := range c.ids {
		if keys, err := i.GossipKeys(); err != nil || len(keys) != 1 {
			t.Errorf("%s has %d gossip keys: %v", name, len(keys), err)
		}
	}
	rec, _, err := c.runners["n1"].read(t.Context())
	if err != nil || rec.Sealed != nil {
		t.Errorf("the record still contains the keys: %v", err)
	}
	// A second rotation.
	if s, err := c.runners["n1"].Start(t.Context()); err != nil || s.Stage != StageTrust || len(s.Waiting) != 3 {
		t.Errorf("the next rotation: %+v, %v", s, err)
	}
}

// A member that is killed at any point resumes the rotation at the current stage.
func TestRestartDuringARotation(t *testing.T) {
	c := newCluster(t, "n1", "n2")
	if _, err := c.runners["n1"].Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	for range 5 {
		for _, name := range c.members {
			c.start(name, c.runners[name].cfg.Dir)
			c.step(name)
			c.wantMutualTrust()
		}
	}
	if s := c.status(); s.Stage != StageDone {
		t.Errorf("stage %s", s.Stage)
	}
}

func TestRemovedMemberDoesNotBlockRotation(t *testing.T) {
	c := newCluster(t, "n1", "n2")
	if _, err := c.runners["n1"].Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	c.step("n1", "n1", "n1")
	if s := c.status(); s.Stage != StageTrust {
		t.Fatalf("stage %s without n2", s.Stage)
	}
	c.members = []string{"n1"}
	c.step("n1", "n1", "n1", "n1")
	if s := c.status(); s.Stage != StageDone {
		t.Errorf("stage %s", s.Stage)
	}
}

// A stage must not count as applied if using its keys failed or the record is foreign.
func TestFailedStageIsNotConfirmed(t *testing.T) {
	c := newCluster(t, "n1", "n2")
	if _, err := c.runners["n1"].Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	broken := c.runners["n2"]
	broken.cfg.Taken = func(context.Context, Stage) error { return errors.New("keyring is stuck") }
	if err := broken.step(t.Context()); err == nil || !strings.Contains(err.Error(), "stuck") {
		t.Errorf("error %v", err)
	}
	c.step("n1")
	if s := c.status(); !slices.Equal(s.Waiting, []string{"n2"}) {
		t.Errorf("waiting for %v", s.Waiting)
	}
	foreign := newCluster(t, "x1")
	rec, mod, err := c.runners["n1"].read(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	keys, err := pki.Export(foreign.runners["x1"].cfg.Dir)
	if err != nil {
		t.Fatal(err)
	}
	if rec.Sealed, err = seal(pki.Stages{}, keys); err != nil {
		t.Fatal(err)
	}
	if _, err := c.runners["n1"].write(t.Context(), *rec, mod); err != nil {
		t.Fatal(err)
	}
	c.start("n1", c.runners["n1"].cfg.Dir)
	if err := c.runners["n1"].step(t.Context()); err == nil || !strings.Contains(err.Error(), "other keys") {
		t.Errorf("error %v", err)
	}
	c.wantMutualTrust()
}

func TestTheRecordKeepsKeysSecret(t *testing.T) {
	c := newCluster(t, "n1")
	if _, err := c.runners["n1"].Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	rec, _, err := c.runners["n1"].read(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if bytes.Contains(rec.Sealed, []byte("PRIVATE")) || len(rec.Sealed) < 100 {
		t.Errorf("the sealed keys (%d bytes) are too short or readable", len(rec.Sealed))
	}
	stages, err := c.runners["n1"].unseal(rec)
	if err != nil || len(stages.Drop) == 0 {
		t.Errorf("unseal: %v", err)
	}
	rec.Sealed[len(rec.Sealed)-1] ^= 1
	if _, err := c.runners["n1"].unseal(rec); err == nil {
		t.Error("a modified record was accepted")
	}
	if _, err := json.Marshal(rec); err != nil {
		t.Error(err)
	}
}

func TestRunEndsWithItsContext(t *testing.T) {
	c := newCluster(t, "n1")
	if _, err := c.runners["n1"].Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	c.runners["n1"].cfg.Every = time.Millisecond
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- c.runners["n1"].Run(ctx) }()
	for c.status().Stage != StageDone {
		select {
		case err := <-done:
			t.Fatalf("run ended: %v", err)
		case <-t.Context().Done():
			t.Fatal("the rotation did not finish")
		default:
		}
	}
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
}
