package once

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/mootkube/moot/gossip/primary"
	"github.com/mootkube/moot/node/fence"
)

const lease = 10 * time.Second

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func openLocks(t *testing.T, dir string, now *time.Duration) *Locks {
	t.Helper()
	l, err := OpenLocks(LocksConfig{FenceDir: dir, PinsFile: filepath.Join(dir, "pins.json"), Lease: lease, Reset: fence.ResetOff})
	must(t, err)
	l.now = func() time.Duration { return *now }
	return l
}

// cgroupWith makes a directory look like a cgroup with these processes. No fence runs.
func cgroupWith(t *testing.T, dir, pids string) fence.Cgroup {
	t.Helper()
	must(t, os.WriteFile(filepath.Join(dir, "cgroup.procs"), []byte(pids), 0o600))
	return fence.Cgroup(dir)
}

func report(l *Locks) (r primary.Report) {
	l.Report(&r)
	return r
}

// grant gives a pod its identity, with a lease that starts now.
func grant(t *testing.T, l *Locks, pod fence.Pod) {
	t.Helper()
	l.want(pod, nil)
	defer l.withdraw(pod.UID)
	must(t, l.Renew(l.now(), []string{pod.Identity}))
}

func TestFrozenPodContinuesUnlessItWasRevoked(t *testing.T) {
	for _, fenced := range []bool{false, true} {
		now := time.Hour
		l := openLocks(t, t.TempDir(), &now)
		grant(t, l, fence.Pod{UID: "a", Identity: "ns/db-0", Cgroup: cgroupWith(t, t.TempDir(), "7")})
		if now += lease; l.mayRun("a") || l.needsGrant("a") || len(l.Frozen()) != 1 || len(report(l).Held) != 1 {
			t.Fatalf("after the lease: %+v", l.current())
		}
		if fenced {
			must(t, l.Revoke())
		}
		if must(t, l.Renew(now, nil)); l.mayRun("a") == fenced || len(l.Frozen()) > 0 {
			t.Errorf("fenced: %t, state: %+v", fenced, l.current())
		}
	}
}

func TestPodThatWasFrozenForTooLongIsNotThawed(t *testing.T) {
	now, dir, cgroup := time.Hour, t.TempDir(), t.TempDir()
	l, pod := openLocks(t, dir, &now), fence.Pod{UID: "a", Identity: "ns/db-0", Cgroup: cgroupWith(t, cgroup, "7")}
	grant(t, l, pod)
	if !l.mayRun("a") || !slices.Equal(l.AtRisk(), []string{pod.Identity}) {
		t.Fatalf("after the grant: %+v", l.current())
	}
	now += lease + fence.ResetOff.FreezeFor()
	grant(t, l, pod)
	saved, err := fence.Load(dir)
	must(t, err)
	if l.mayRun("a") || !saved.Pods[0].Revoked || len(report(l).Held) != 1 {
		t.Fatalf("a pod with an expired lease must keep its identity until its processes have exited: %+v", saved)
	}
	cgroupWith(t, cgroup, "")
	if held := report(l).Held; len(held) > 0 {
		t.Fatalf("a dead pod holds %v", held)
	}
	if grant(t, l, pod); !l.mayRun("a") {
		t.Error("the pod cannot start again")
	}
}

func TestLateRenewalGrantsNothing(t *testing.T) {
	now := time.Hour
	l := openLocks(t, t.TempDir(), &now)
	l.want(fence.Pod{UID: "a", Identity: "ns/db-0"}, nil)
	if must(t, l.Renew(now-lease, []string{"ns/db-0"})); l.mayRun("a") {
		t.Error("the pod may run after a late renewal")
	}
}

func TestOnePodOfANameRunsOnANode(t *testing.T) {
	now := time.Hour
	l := openLocks(t, t.TempDir(), &now)
	first, second := fence.Pod{UID: "a", Identity: "ns/db-0"}, fence.Pod{UID: "b", Identity: "ns/db-0"}
	grant(t, l, first)
	if grant(t, l, second); l.mayRun("b") {
		t.Fatal("two pods with the same identity may run")
	}
	must(t, l.release("a"))
	if grant(t, l, second); !l.mayRun("b") {
		t.Error("the second pod may not run after the first was released")
	}
}

func TestPodsOfANodeShareAClaim(t *testing.T) {
	const data, logs = "ns/pvc/data", "ns/pvc/logs"
	now := time.Hour
	l := openLocks(t, t.TempDir(), &now)
	starts := func(uid, claims string, granted ...string) bool {
		l.want(fence.Pod{UID: uid, Identity: "ns/" + uid, Claims: claims, Cgroup: cgroupWith(t, t.TempDir(), "7")}, nil)
		defer l.withdraw(uid)
		must(t, l.Renew(now, append(granted, "ns/"+uid)))
		return l.mayRun(uid)
	}
	if starts("a", data+" "+logs, logs) || len(report(l).Held) > 0 {
		t.Fatal("a pod took a part of its claims")
	}
	if !starts("a", data, data) || !starts("b", data) {
		t.Fatal("two pods cannot share a claim")
	}
	if must(t, l.release("a")); !slices.Contains(report(l).Held, data) {
		t.Fatal("the claim was freed before its last pod")
	}
	if must(t, l.Revoke()); starts("c", data) {
		t.Error("a pod got the claim from a revoked one")
	}
}

func TestNextDaemonTakesOver(t *testing.T) {
	for _, tt := range []struct {
		name   string
		parked bool
		away   time.Duration
		runs   bool
	}{{"quick restart", false, lease / 2, true}, {"slow restart", false, lease, true}, {"very slow restart", false, time.Hour, false}, {"planned stop", true, time.Hour, true}} {
		now, dir := fence.Now()+time.Hour, t.TempDir() // OpenLocks reads the real clock
		l := openLocks(t, dir, &now)
		grant(t, l, fence.Pod{UID: "a", Identity: "ns/db-0"})
		if tt.parked {
			must(t, l.Disarm(nil))
		}
		now += tt.away
		l = openLocks(t, dir, &now)
		if must(t, l.Renew(now, nil)); l.mayRun("a") != tt.runs {
			t.Errorf("%s: %+v", tt.name, l.current())
		}
	}
}

func TestReturnIsRemembered(t *testing.T) {
	now := time.Hour
	l := openLocks(t, t.TempDir(), &now)
	for range 10 {
		must(t, l.Renew(now, nil))
		now += lease - time.Second
	}
	if l.returnedWithin(time.Minute) {
		t.Error("a node with an unbroken lease counts as having returned")
	}
	now += lease
	if must(t, l.Renew(now, nil)); !l.returnedWithin(time.Minute) {
		t.Error("a node whose lease had expired does not count as having returned")
	}
}
