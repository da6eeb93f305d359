package rotation

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mootkube/moot/node/pki"
)

// fullCluster restarts members that ask for it, and records what happens.
type fullCluster struct {
	*cluster
	now      time.Time
	starting bool
	refusal  error
	events   []string
}

func newFullCluster(t *testing.T, names ...string) *fullCluster {
	t.Helper()
	c := &fullCluster{cluster: newCluster(t, names...), now: testTime()}
	for _, name := range names {
		c.restart(name)
	}
	return c
}

func (c *fullCluster) Ready() bool { return !c.starting }

func (c *fullCluster) Prepare(context.Context) ([]string, error) {
	return []string{"a Secret"}, c.refusal
}

func (c *fullCluster) RenewTokens(context.Context) error {
	c.events = append(c.events, "tokens")
	return c.refusal
}

func (c *fullCluster) DropAuthorities(context.Context) error {
	c.events = append(c.events, "authorities")
	return nil
}

func (c *fullCluster) restart(name string) {
	c.t.Helper()
	dir := c.runners[name].cfg.Dir
	if err := pki.InstallPending(dir); err != nil {
		c.t.Fatal(err)
	}
	if _, err := pki.Ensure(dir, testParams(name), c.now); err != nil {
		c.t.Fatal(err)
	}
	c.start(name, dir)
	c.runners[name].cfg.Kubernetes, c.runners[name].cfg.Now = c, func() time.Time { return c.now }
}

// want runs the members in reverse order and compares the events since the last call.
func (c *fullCluster) want(events string) {
	c.t.Helper()
	for range 20 {
		for _, name := range slices.Backward(c.members) {
			switch err := c.runners[name].step(c.t.Context()); {
			case errors.Is(err, ErrRestart):
				c.events = append(c.events, name)
				c.restart(name)
				c.wantMutualTrust()
			case err != nil:
				c.t.Fatal(err)
			}
		}
	}
	if got := strings.Join(c.events, " "); got != events {
		c.t.Fatalf("got %q, want %q", got, events)
	}
	c.events = nil
}

func TestFullRotation(t *testing.T) {
	c := newFullCluster(t, "n1", "n2", "n3")
	if _, err := c.runners["n2"].StartFull(t.Context(), time.Minute); err != nil {
		t.Fatal(err)
	}
	if rec, _, err := c.runners["n1"].read(t.Context()); err != nil || rec.Sealed != nil {
		t.Fatalf("an older version would find keys in the record: %v", err)
	}
	c.starting = true
	c.want("")
	c.starting = false
	c.want("n1 n2 n3 n1 n2 n3")

	c.now, c.leader = c.now.Add(50*time.Second), "n2"
	c.want("")
	c.now, c.refusal = c.now.Add(10*time.Second), errors.New("a webhook is down")
	if err := c.runners["n2"].step(t.Context()); err == nil || c.status().Problem != c.refusal.Error() {
		t.Errorf("got %v, and status %+v", err, c.status())
	}
	c.refusal, c.members = nil, c.members[:2]
	c.want("tokens tokens n1 n2 authorities")
	if s := c.status(); s.Stage != StageDone || !s.All || s.Problem != "" || len(s.Affected) != 2 || !strings.HasPrefix(s.Affected[1], "n3 was removed") {
		t.Errorf("final status: %+v", s)
	}
	if rec, _, err := c.runners["n1"].read(t.Context()); err != nil || rec.Full.Sealed != nil {
		t.Errorf("the record still contains the keys: %v", err)
	}

	if _, err := c.runners["n1"].Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	c.want("")
	if s := c.status(); s.Stage != StageDone || s.All {
		t.Errorf("a rotation of the members' keys afterwards: %+v", s)
	}
}

func TestRefusedFullRotationChangesNothing(t *testing.T) {
	c := newFullCluster(t, "n1")
	for _, grace := range []time.Duration{-time.Second, MaxGrace + 1} {
		if _, err := c.runners["n1"].StartFull(t.Context(), grace); err == nil {
			t.Errorf("a grace period of %s is accepted", grace)
		}
	}
	c.refusal = errors.New("n2 is down")
	if _, err := c.runners["n1"].StartFull(t.Context(), 0); !errors.Is(err, c.refusal) {
		t.Errorf("got %v", err)
	}
	c.want("")
}
