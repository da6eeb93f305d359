package testbed

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// The daemon's data is on a separate disk, which can be full or slow. It survives a crash, and a
// wipe erases it.
func TestDisk(t *testing.T) {
	c := up(t, 1, func(cfg *Config) { cfg.Disk = MinDisk })
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	again := func() {
		t.Helper()
		must(c.Crash(t.Context(), "n1"))
		if l := loops(t, c); len(l) > 0 {
			t.Errorf("a node that is off has disks: %v", l)
		}
		must(c.Start(t.Context(), "n1"))
	}
	starts := func(want string) {
		t.Helper()
		if got := mustOn(t, c, "n1", "findmnt -no FSTYPE -T /var/lib/moot/starts; wc -l </var/lib/moot/starts"); got != "ext4\n"+want {
			t.Errorf("file system and daemon start count: %q, want %s", got, want)
		}
	}
	full := func(want bool) {
		t.Helper()
		out, code := on(t, c, "n1", "head -c 8M /dev/zero >/var/lib/moot/more; s=$?; rm /var/lib/moot/more; exit $s")
		if got := code != 0 && strings.Contains(out, "No space left"); got != want {
			t.Errorf("the disk is full: %t, want %t: %s", got, want, out)
		}
	}
	const enough = 700 * time.Millisecond // the kernel lets the first writes pass
	// ten measures ten writes from the daemon's cgroup.
	ten := func() time.Duration {
		began := time.Now()
		mustOn(t, c, "n1", "set -- dd if=/dev/zero of=/var/lib/moot/more bs=4k count=10 oflag=dsync\n"+joinLeaf)
		return time.Since(began)
	}
	starts("1")
	full(false)
	must(c.Fill(t.Context(), "n1"))
	full(true)
	again()
	starts("2")
	full(true)
	must(c.Repair(t.Context()))
	full(false)
	// The write waits in the background, and reports on another disk when it is done.
	const write, written = "(echo >/var/lib/moot/more; touch /run/written) >/dev/null 2>&1 &", "test -e /run/written"
	must(c.StallDisk(t.Context(), "n1"))
	if _, code := on(t, c, "n1", write+" sleep 0.3; "+written); code == 0 {
		t.Error("a stalled disk accepted a write")
	}
	must(c.Repair(t.Context()))
	mustOn(t, c, "n1", "timeout 60 sh -c 'until "+written+"; do sleep 0.05; done'")
	must(c.StallDisk(t.Context(), "n1"))
	mustOn(t, c, "n1", write)
	again()
	full(false)
	must(c.SlowDown(t.Context(), 10, "n1"))
	for range 2 {
		if took := ten(); took < enough {
			t.Errorf("10 writes at 10 per second took %s", took)
		}
		again()
	}
	must(c.Wipe(t.Context(), "n1"))
	must(c.Start(t.Context(), "n1"))
	starts("1")
	if took := ten(); took > enough {
		t.Errorf("10 writes to a new disk took %s", took)
	}
	must(c.Down(t.Context()))
	if l := loops(t, c); len(l) > 0 {
		t.Errorf("left behind: %v", l)
	}
}

// loops lists the files in the cluster's directory that back loop devices.
func loops(t *testing.T, c *Cluster) (files []string) {
	t.Helper()
	devices, err := filepath.Glob("/sys/block/loop*/loop/backing_file")
	if err != nil {
		t.Fatal(err)
	}
	for _, d := range devices {
		if of, err := os.ReadFile(d); err == nil && strings.HasPrefix(string(of), c.cfg.Dir+"/") {
			files = append(files, string(of))
		}
	}
	return files
}

func TestNoDisk(t *testing.T) {
	c := up(t, 1, nil)
	if err := c.Fill(t.Context(), "n1"); err == nil || !strings.Contains(err.Error(), "no separate disk") {
		t.Errorf("fill without a disk: %v", err)
	}
}
