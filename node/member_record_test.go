package node

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mootkube/moot/gossip"
	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/store/storetest"
	"github.com/mootkube/moot/node/api"
	"github.com/mootkube/moot/node/config"
	"github.com/mootkube/moot/node/datadir"
	"github.com/mootkube/moot/node/pki"
	"github.com/mootkube/moot/testbed/loopback"
)

// alone is a single-node cluster with a real store and a real agent on loopback.
type alone struct {
	*Node
	replica *replica
	member  *datadir.Membership
}

func newAlone(t *testing.T) *alone {
	t.Helper()
	cfg := config.Default()
	cfg.DataDir, cfg.StateDir = t.TempDir(), t.TempDir()
	cfg.NodeName, cfg.NodeIP, cfg.Port = "n1", netip.MustParseAddr("127.0.0.1"), int(loopback.Addr(t).Port())
	n := &Node{cfg: cfg, log: slog.New(slog.DiscardHandler), left: make(chan struct{}), apiOnly: make(chan struct{})}
	m, err := n.enterCluster(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	keys, err := pki.Ensure(cfg.PKIDir(), n.pkiParams(), time.Now())
	if err != nil {
		t.Fatal(err)
	}
	r, err := n.openReplica(m, keys)
	if err != nil {
		t.Fatal(err)
	}
	storeCtx, stopStore := context.WithCancel(context.Background())
	agentCtx, stopAgent := context.WithCancel(context.Background())
	stored, gossiped := make(chan error, 1), make(chan error, 1)
	go func() { stored <- r.db.Run(storeCtx) }()
	go func() { gossiped <- r.agent.Run(agentCtx) }()
	t.Cleanup(func() {
		stopAgent()
		err := <-gossiped
		stopStore()
		if err := errors.Join(err, <-stored, r.db.Close()); err != nil {
			t.Error(err)
		}
	})
	select {
	case <-r.agent.Ready():
	case err := <-gossiped:
		gossiped <- err
		t.Fatalf("agent: %v", err)
	}
	return &alone{Node: n, replica: r, member: m}
}

// enroll writes a member record, as the other side of a partition would.
func (a *alone) enroll(t *testing.T, reg gossip.MemberRecord) {
	t.Helper()
	value, err := json.Marshal(reg)
	if err != nil {
		t.Fatal(err)
	}
	storetest.Put(t, a.replica.db, "/moot/members/"+reg.Name, string(value))
}

func TestNumberGivenTwice(t *testing.T) {
	a := newAlone(t)
	if err := a.register(t.Context(), a.replica, a.member); err != nil {
		t.Fatal(err)
	}
	a.enroll(t, gossip.MemberRecord{Name: "n0", Number: datadir.FirstNumber, Machine: "x", Joined: time.Now().Add(time.Hour)})
	if err := a.register(t.Context(), a.replica, a.member); err != nil || a.member.Number != datadir.FirstNumber {
		t.Errorf("the older member changed its number: %d, %v", a.member.Number, err)
	}
	a.enroll(t, gossip.MemberRecord{Name: "n2", Number: datadir.FirstNumber, Machine: "x", Joined: time.Now().Add(-time.Hour)})
	if err := a.register(t.Context(), a.replica, a.member); err != nil {
		t.Fatal(err)
	}
	number := a.member.Number
	if number == datadir.FirstNumber {
		t.Fatal("the younger member kept its number")
	}
	storetest.Put(t, a.replica.db, "/registry/x", "1")
	if got := crdt.Revision(a.replica.db.Revision()).Node(); got != number {
		t.Errorf("revisions carry node number %d, want %d", got, number)
	}
	if saved, err := datadir.LoadMembership(a.cfg.DataDir); err != nil || saved.Number != number {
		t.Errorf("the next start would take number %d: %v", saved.Number, err)
	}
	changed, cancel := a.replica.agent.Subscribe()
	defer cancel()
	told := func() bool {
		return slices.ContainsFunc(a.replica.agent.Members(), func(m gossip.Member) bool { return m.Self && m.Number == number })
	}
	for !told() {
		select {
		case <-changed:
		case <-time.After(10 * time.Second):
			t.Fatalf("number %d is not announced to members: %+v", number, a.replica.agent.Members())
		}
	}
}

func TestRemovedWhileItRan(t *testing.T) {
	a := newAlone(t)
	if err := a.register(t.Context(), a.replica, a.member); err != nil {
		t.Fatal(err)
	}
	a.newMember = false
	a.enroll(t, gossip.MemberRecord{Name: "n2", Number: 7, Machine: "x", Joined: time.Now()})
	if err := a.register(t.Context(), a.replica, a.member); err != nil {
		t.Fatal(err)
	}
	if _, err := a.replica.registry.Remove(t.Context(), "n1"); err != nil {
		t.Fatal(err)
	}
	if err := a.register(t.Context(), a.replica, a.member); !isRemoved(err) {
		t.Errorf("after its removal: %v", err)
	}
	a.enroll(t, gossip.MemberRecord{Name: "n1", Number: 7, Machine: "another", Joined: time.Now()})
	if err := a.register(t.Context(), a.replica, a.member); !isRemoved(err) {
		t.Errorf("after another machine took its name: %v", err)
	}
}

func TestTokenIsShownOnlyWhenAllowed(t *testing.T) {
	a := newAlone(t)
	for _, show := range []bool{false, true} {
		a.cfg.ShowToken = show
		command, err := a.joinCommand(t.Context(), a.replica)
		if err != nil || strings.Contains(command, "echo moot1.") != show {
			t.Errorf("shown %v: %q, %v", show, command, err)
		}
	}
	if list, err := a.replica.tokens.List(t.Context()); err != nil || len(list) != 1 {
		t.Errorf("tokens %v: %v", list, err)
	}
}

// A machine with a cluster's keys but no membership was interrupted while joining. It must not
// create a new cluster with those keys.
func TestNoClusterIsCreatedWithForeignKeys(t *testing.T) {
	a := newAlone(t)
	if err := os.Remove(datadir.MembershipFile(a.cfg.DataDir)); err != nil {
		t.Fatal(err)
	}
	n := &Node{cfg: a.cfg, log: slog.New(slog.DiscardHandler)}
	if _, err := n.enterCluster(t.Context()); err == nil || !strings.Contains(err.Error(), "start it with --join again") {
		t.Errorf("error %v", err)
	}
	if m, err := datadir.LoadMembership(n.cfg.DataDir); err != nil || m != nil {
		t.Errorf("got membership %+v, %v; want none", m, err)
	}
}

// A node serves a newer Kubernetes, from its next start on, once all members have it.
func TestRaiseKubernetes(t *testing.T) {
	a := newAlone(t)
	if err := a.register(t.Context(), a.replica, a.member); err != nil {
		t.Fatal(err)
	}
	older := api.Minor() - 1
	a.member.Kubernetes = older // as it was before the upgrade
	for _, c := range []struct {
		other, want int
	}{{older, older}, {api.Minor(), api.Minor()}, {api.Minor() + 1, api.Minor()}} {
		a.enroll(t, gossip.MemberRecord{Name: "n2", Number: 2, Machine: "x", Kubernetes: c.other})
		if err := a.raiseKubernetes(t.Context(), a.replica, a.member); err != nil || a.member.Kubernetes != c.want {
			t.Errorf("with a member that has 1.%d the next start serves 1.%d, want 1.%d: %v", c.other, a.member.Kubernetes, c.want, err)
		}
		if told := a.warnKubernetes(older, a.member) != ""; told != (c.want != older) {
			t.Errorf("with a member that has 1.%d the user is warned: %t", c.other, told)
		}
	}
	if kept, err := datadir.LoadMembership(a.cfg.DataDir); err != nil || kept.Kubernetes != api.Minor() {
		t.Errorf("saved %+v, %v", kept, err)
	}
}

func TestOlderKubernetesThanTheClusters(t *testing.T) {
	cfg := memberConfig(t)
	m := cfg.NewMembership(datadir.FirstNumber)
	m.Kubernetes = api.Minor() + 1
	if err := datadir.SaveMembership(cfg.DataDir, m); err != nil {
		t.Fatal(err)
	}
	if _, err := newTestNode(cfg).enterCluster(t.Context()); err == nil || !strings.Contains(err.Error(), "install the newer one") {
		t.Errorf("got %v", err)
	}
}
