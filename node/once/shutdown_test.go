package once

import (
	"context"
	"testing"
	"time"

	"github.com/mootkube/moot/node/fence"
)

func TestShutdownKillsOnlyFrozenPods(t *testing.T) {
	now := time.Hour
	l := openLocks(t, t.TempDir(), &now)
	grant(t, l, fence.Pod{UID: "a", Identity: "ns/db-0", Cgroup: cgroupWith(t, t.TempDir(), "7")})
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if must(t, l.KillFrozen(ctx)); !l.mayRun("a") {
		t.Error("a pod with a lease was killed")
	}
	now += lease
	if must(t, l.KillFrozen(ctx)); !l.current().Pods[0].Revoked {
		t.Error("a frozen pod was not killed")
	}
}
