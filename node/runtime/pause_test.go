package runtime

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	goruntime "runtime"
	"strconv"
	"syscall"
	"testing"
	"time"
)

// TestPause checks that the pause process inherits and reaps an orphan, and then stops it.
func TestPause(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root: creates a PID namespace")
	}
	binary, err := pausePrograms.ReadFile("pause/pause-" + goruntime.GOARCH)
	must(t, err)
	path := filepath.Join(t.TempDir(), "pause")
	must(t, os.WriteFile(path, binary, 0o700))
	for _, stop := range []syscall.Signal{syscall.SIGTERM, syscall.SIGINT} {
		pause := exec.CommandContext(t.Context(), path)
		pause.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWPID}
		must(t, pause.Start())
		pid := strconv.Itoa(pause.Process.Pid)
		endOrphan := leaveOrphan(t, pid)
		if len(children(t, pid)) == 0 {
			t.Error("the orphan was not reparented to the pause process")
		}
		endOrphan()
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		for len(children(t, pid)) > 0 {
			select {
			case <-time.After(10 * time.Millisecond):
			case <-ctx.Done():
				t.Fatal("the orphan was not reaped")
			}
		}
		must(t, pause.Process.Signal(stop))
		if err := pause.Wait(); err != nil {
			t.Errorf("after %v: %v, want status 0", stop, err)
		}
	}
}

// leaveOrphan starts a process in the namespace of pid and ends its parent. The process runs until
// the returned function is called.
func leaveOrphan(t *testing.T, pid string) func() {
	t.Helper()
	r, w, err := os.Pipe()
	must(t, err)
	defer func() { _ = r.Close() }()
	parent := exec.CommandContext(t.Context(), "nsenter", "-t", pid, "-p", "sh", "-c", "cat <&3 &")
	parent.ExtraFiles = []*os.File{r}
	must(t, parent.Run())
	return func() { must(t, w.Close()) }
}

func children(t *testing.T, pid string) []byte {
	t.Helper()
	pids, err := os.ReadFile(filepath.Join("/proc", pid, "task", pid, "children"))
	must(t, err)
	return pids
}
