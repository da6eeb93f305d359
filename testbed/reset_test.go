package testbed

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// In a pid namespace, reboot(2) sends SIGKILL to process 1.
func TestResetNodeStartsAgain(t *testing.T) {
	c := up(t, 2, nil)
	mustOn(t, c, "n1", "echo kept >"+SharedDir+"/word")
	mustOn(t, c, "n1", `cd /sys/fs/cgroup/freezer || exit 0
		mkdir -p kubepods/pod1/container; sleep 600 >/dev/null 2>&1 & echo $! >kubepods/pod1/container/cgroup.procs`)
	if err := c.FreezePod(t.Context(), "n1", "1"); err != nil && !errors.Is(err, errors.ErrUnsupported) {
		t.Fatal(err)
	}
	pid := status(t, c, "n1").InitPID
	if pid == 0 {
		t.Fatal("n1 is off")
	}
	if err := unix.Kill(pid, unix.SIGKILL); err != nil {
		t.Fatal(err)
	}
	isOff := func() (bool, error) { return status(t, c, "n1").Power == NodeOff, nil }
	if err := poll(t.Context(), 20*time.Millisecond, "wait for n1 to be off", isOff); err != nil {
		t.Fatal(err)
	}
	if err := c.Start(t.Context(), "n1"); err != nil {
		t.Fatal(err)
	}
	for _, node := range []string{"n1", "n2"} {
		if got := mustOn(t, c, node, "cat "+SharedDir+"/word"); got != "kept" {
			t.Errorf("%s reads %q in the shared directory", node, got)
		}
	}
	if err := c.Down(t.Context()); err != nil {
		t.Fatal(err)
	}
}

func TestHiddenWatchdogCannotBeOpened(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	file := filepath.Join(t.TempDir(), "watchdog0")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = unix.Unmount(file, 0) })
	if err := hideWatchdogs(filepath.Dir(file)); err != nil {
		t.Fatal(err)
	}
	if _, err := os.ReadFile(file); !errors.Is(err, os.ErrPermission) {
		t.Errorf("open it: %v", err)
	}
}
