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

func testPins() []primary.Pin {
	return []primary.Pin{{Identity: "ns/db-0", UID: "a", Claims: "data=1"}}
}

// guarded returns the pods that the fence knows.
func guarded(t *testing.T, dir string) []fence.Pod {
	t.Helper()
	s, err := fence.Load(dir)
	must(t, err)
	return s.Pods
}

func TestPinFromGrantToRelease(t *testing.T) {
	now, dir, pins := time.Hour, t.TempDir(), testPins()
	l, pod := openLocks(t, dir, &now), fence.Pod{UID: "a", Identity: "ns/db-0", Cgroup: cgroupWith(t, t.TempDir(), "7")}
	l.wantPins(pins)
	if must(t, l.Pin(pins)); l.mayRun("a") || len(report(l).Pins) > 0 {
		t.Fatal("a pod without its identity was pinned")
	}
	grant(t, l, pod)
	if must(t, l.Pin(nil)); !slices.Equal(report(l).Pins, pins) || len(guarded(t, dir)) != 1 {
		t.Fatalf("before the pin is stored: %+v", report(l))
	}
	if must(t, l.Pin(pins)); len(report(l).Held)+len(guarded(t, dir)) > 0 {
		t.Fatalf("after the pin is stored: %+v", report(l))
	}

	must(t, os.Remove(filepath.Join(dir, "state.json"))) // as in a reboot
	l = openLocks(t, dir, &now)
	l.findCgroup = func(string) fence.Cgroup { return pod.Cgroup }
	must(t, l.Revoke())
	if must(t, l.adopt(pod)); !l.mayRun("a") || len(guarded(t, dir)) > 0 {
		t.Fatal("a pinned pod needs the lease after a reboot")
	}
	if grant(t, l, fence.Pod{UID: "b", Identity: pod.Identity}); l.mayRun("b") {
		t.Fatal("a second pod of that name may run")
	}

	if l.wantPins(nil); !slices.Equal(report(l).Pins, pins) {
		t.Fatal("a pin that the node relies on is not reported")
	}
	if must(t, l.Pin(pins)); !l.mayRun("a") || len(report(l).Pins) > 0 || !slices.Equal(guarded(t, dir), []fence.Pod{pod}) {
		t.Fatalf("after the pin was dropped: %+v", report(l))
	}
	if now += lease; openLocks(t, dir, &now).mayRun("a") {
		t.Error("the pod still needs no lease")
	}
}

func TestOnlyPodsWithoutProcessesAreIdle(t *testing.T) {
	now := time.Hour
	l := openLocks(t, t.TempDir(), &now)
	grant(t, l, fence.Pod{UID: "a", Identity: "ns/runs", Cgroup: cgroupWith(t, t.TempDir(), "7")})
	grant(t, l, fence.Pod{UID: "b", Identity: "ns/stopped", Cgroup: cgroupWith(t, t.TempDir(), "")})
	grant(t, l, fence.Pod{UID: "c", Identity: "ns/unknown"})
	if must(t, l.ReleaseIdle()); !slices.Equal(report(l).Held, []string{"ns/runs", "ns/unknown"}) {
		t.Errorf("holds %v", report(l).Held)
	}
}

func FuzzLoadPins(f *testing.F) {
	f.Add([]byte(`[{"identity":"ns/db-0","uid":"a","claims":"data=1"}]`))
	f.Add([]byte(`[{"uid":"a"},7`))
	f.Fuzz(func(t *testing.T, data []byte) {
		file := filepath.Join(t.TempDir(), "pins.json")
		must(t, os.WriteFile(file, data, 0o600))
		pins, err := loadPins(file)
		must(t, err)
		must(t, savePins(file, pins))
		if again, err := loadPins(file); err != nil || !slices.Equal(again, pins) {
			t.Errorf("got %v, %v; want %v", again, err, pins)
		}
	})
}
