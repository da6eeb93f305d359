package node

import (
	"strings"
	"testing"

	"github.com/mootkube/moot/gossip"
	"github.com/mootkube/moot/node/api"
)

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
	if kept, err := a.cfg.loadMembership(); err != nil || kept.Kubernetes != api.Minor() {
		t.Errorf("saved %+v, %v", kept, err)
	}
}

func TestOlderKubernetesThanTheClusters(t *testing.T) {
	cfg := memberConfig(t)
	m := cfg.newMembership(firstNumber)
	m.Kubernetes = api.Minor() + 1
	if err := cfg.saveMembership(m); err != nil {
		t.Fatal(err)
	}
	if _, err := newTestNode(cfg).enterCluster(t.Context()); err == nil || !strings.Contains(err.Error(), "install the newer one") {
		t.Errorf("got %v", err)
	}
}
