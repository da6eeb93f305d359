package node

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/mootkube/moot/gossip"
	"github.com/mootkube/moot/gossip/wake"
	"github.com/mootkube/moot/node/pki/rotation"
)

func TestFullRotationNeedsAllMembers(t *testing.T) {
	registered := []gossip.MemberRecord{{Name: "n1", FullRotation: true}, {Name: "old"}, {Name: "dead", FullRotation: true}, {Name: "joining"}}
	members := []gossip.Member{{Name: "n1", State: gossip.StateAlive}, {Name: "old", State: gossip.StateAlive}, {Name: "dead", State: gossip.StateDead}}
	if err := checkAllCanRotate(registered[:1], members); err != nil {
		t.Error(err)
	}
	err := checkAllCanRotate(registered, members)
	for _, want := range []string{"old runs an older version", "moot remove dead", "joining is down"} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

// A rotation advances on the confirmation of a machine that is in the member list.
func TestRotationKnowsThisMachine(t *testing.T) {
	a := newAlone(t)
	if err := a.register(t.Context(), a.replica, a.member); err != nil {
		t.Fatal(err)
	}
	runner, err := a.rotation(a.replica, a.member, nil)
	if err != nil {
		t.Fatal(err)
	}
	if s, err := runner.Start(t.Context()); err != nil || s.Stage != rotation.StageTrust || len(s.Waiting) != 1 {
		t.Fatalf("start: %+v, %v", s, err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- runner.Run(ctx) }()
	deadline := time.Now().Add(30 * time.Second)
	for s := (rotation.Status{Stage: rotation.StageTrust}); s.Stage == rotation.StageTrust; {
		if s, err = runner.Status(t.Context()); err != nil || time.Now().After(deadline) {
			t.Fatalf("not moved on: %+v, %v", s, err)
		}
		wake.Sleep(t.Context(), 10*time.Millisecond)
	}
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
}
