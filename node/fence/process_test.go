package fence

import (
	"context"
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"
)

// These tests run real fences. Any reset but ResetOff could reset the machine.

// The other roles of the test binary.
const (
	podRole    = "fence-test-pod"
	daemonRole = "fence-test-daemon"
)

// A cgroup hierarchy is identified by a file in its root.
var hierarchies = map[string][]string{
	"v2": {"/sys/fs/cgroup/cgroup.controllers", "/sys/fs/cgroup/unified/cgroup.controllers"},
	"v1": {"/sys/fs/cgroup/pids/tasks"},
}

func TestMain(m *testing.M) {
	switch os.Args[0] {
	case Name:
		os.Exit(Main(os.Args[1]))
	case daemonRole:
		if Ensure(context.Background(), "/proc/self/exe", os.Args[1]) == nil {
			_ = syscall.Kill(0, syscall.SIGKILL) // crashes with its own process group
		}
		os.Exit(1)
	case podRole:
		_, _ = io.Copy(io.Discard, os.Stdin) // exits when the test ends, at the latest
	default:
		m.Run()
	}
}

func program(t *testing.T) string {
	t.Helper()
	path, err := os.Executable()
	must(t, err)
	return path
}

func command(t *testing.T, args ...string) *exec.Cmd {
	return &exec.Cmd{Path: program(t), Args: args, SysProcAttr: &syscall.SysProcAttr{Setpgid: true}}
}

func eventually(t *testing.T, what string, done func() bool) {
	t.Helper()
	if err := await(context.WithoutCancel(t.Context()), done); err != nil {
		t.Fatalf("wait until %s: %v", what, err)
	}
}

func wasKilled(cmd *exec.Cmd) bool {
	return cmd.ProcessState.Sys().(syscall.WaitStatus).Signal() == syscall.SIGKILL
}

// realPod is a process in a container's cgroup below a pod's.
type realPod struct {
	Pod
	cmd *exec.Cmd
}

func startPod(t *testing.T, versions ...string) realPod {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	for _, version := range versions {
		for _, file := range hierarchies[version] {
			if _, err := os.Stat(file); err == nil {
				return startPodIn(t, filepath.Dir(file))
			}
		}
	}
	t.Skipf("needs cgroup %s", strings.Join(versions, " or "))
	return realPod{}
}

func startPodIn(t *testing.T, root string) realPod {
	t.Helper()
	dir, err := os.MkdirTemp(root, "fence-test-") //nolint:usetesting // it is a cgroup
	if err != nil {
		t.Skipf("cannot create a cgroup: %v", err)
	}
	container := filepath.Join(dir, "container")
	t.Cleanup(func() {
		_ = os.Remove(container) // if this fails, so does the next line
		must(t, os.Remove(dir))
	})
	must(t, os.Mkdir(container, 0o755))
	cmd := command(t, podRole)
	stdin, err := cmd.StdinPipe()
	must(t, err)
	must(t, cmd.Start())
	t.Cleanup(func() { _, _ = stdin.Close(), cmd.Wait() })
	must(t, os.WriteFile(filepath.Join(container, "cgroup.procs"), []byte(strconv.Itoa(cmd.Process.Pid)), 0))
	return realPod{Pod{UID: dir, Identity: "default/db-0", Cgroup: Cgroup(dir)}, cmd}
}

func (p realPod) awaitKill(t *testing.T) {
	t.Helper()
	eventually(t, "the pod is gone", func() bool { return !p.Cgroup.Populated() })
	if err := p.cmd.Wait(); !wasKilled(p.cmd) {
		t.Errorf("the pod ended with %v", err)
	}
}

// fenceDir returns a directory whose fence is stopped when the test ends.
func fenceDir(t *testing.T) string {
	dir := t.TempDir()
	t.Cleanup(func() { must(t, Stop(context.WithoutCancel(t.Context()), dir)) })
	return dir
}

func saveLease(t *testing.T, dir string, left time.Duration, pods ...Pod) {
	t.Helper()
	s := load(t, dir)
	s.Armed, s.Deadline, s.Reset, s.Pods = true, Now()+left, ResetOff, pods
	must(t, Save(dir, s))
}

// idle is a pod without processes.
var idle = Pod{UID: "idle", Identity: "default/idle"}

func TestFenceKillsPods(t *testing.T) {
	for version := range hierarchies {
		t.Run(version, func(t *testing.T) {
			a, b, dir := startPod(t, version), startPod(t, version), fenceDir(t)
			saveLease(t, dir, time.Hour, a.Pod, revoked(b.Pod))
			must(t, Ensure(t.Context(), program(t), dir))
			b.awaitKill(t)
			if !a.Cgroup.Populated() {
				t.Fatal("killed a pod with a valid lease")
			}
			saveLease(t, dir, 2*checkEvery, a.Pod)
			a.awaitKill(t)
		})
	}
}

func TestFenceSurvivesItsParent(t *testing.T) {
	p, dir := startPod(t, "v2", "v1"), fenceDir(t)
	saveLease(t, dir, time.Hour, p.Pod)
	daemon := command(t, daemonRole, dir)
	must(t, daemon.Start())
	if err := daemon.Wait(); !wasKilled(daemon) {
		t.Fatalf("the daemon ended with %v", err)
	}
	saveLease(t, dir, 0, p.Pod)
	p.awaitKill(t)
}

func TestOneFencePerDirectory(t *testing.T) {
	dir, path := fenceDir(t), program(t)
	saveLease(t, dir, time.Hour, idle)
	var group sync.WaitGroup
	for range 3 {
		group.Go(func() {
			if err := Ensure(t.Context(), path, dir); err != nil {
				t.Error(err)
			}
		})
	}
	group.Wait()
	must(t, command(t, Name, dir).Run()) // a second fence exits immediately
	must(t, Ensure(t.Context(), filepath.Join(dir, "never started"), dir))
}

func TestEnsureReplacesADeadFence(t *testing.T) {
	dir := fenceDir(t)
	saveLease(t, dir, time.Hour, idle)
	first := command(t, Name, dir)
	must(t, first.Start())
	eventually(t, "the fence runs", func() bool { return Running(dir) })
	must(t, first.Process.Kill())
	_ = first.Wait()
	if Running(dir) {
		t.Fatal("a dead fence counts as running")
	}
	must(t, Ensure(t.Context(), program(t), dir))
	if !Running(dir) {
		t.Error("no fence is running")
	}
}

func TestFenceEndsWithoutPods(t *testing.T) {
	dir := fenceDir(t)
	saveLease(t, dir, time.Hour, idle)
	must(t, Ensure(t.Context(), program(t), dir))
	saveLease(t, dir, time.Hour)
	eventually(t, "the fence has exited", func() bool { return !Running(dir) })
	must(t, Ensure(t.Context(), program(t), dir)) // the last pod may be removed at any time
}

func TestEnsureTakesRelativePaths(t *testing.T) {
	dir := fenceDir(t)
	must(t, os.Symlink(program(t), filepath.Join(dir, "program")))
	t.Chdir(filepath.Dir(dir))
	relative := filepath.Base(dir)
	saveLease(t, relative, time.Hour, idle)
	must(t, Ensure(t.Context(), filepath.Join(relative, "program"), relative))
}

func TestEnsureSaysWhyItFailed(t *testing.T) {
	missing := filepath.Join(t.TempDir(), "missing")
	if err := Ensure(t.Context(), missing, t.TempDir()); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("without a binary: %v", err)
	}
	if err := Ensure(t.Context(), program(t), missing); err == nil || !strings.Contains(err.Error(), "exit status 1") {
		t.Errorf("without a directory: %v", err)
	}
}

func TestFenceReportsADamagedFile(t *testing.T) {
	dir := fenceDir(t)
	must(t, os.WriteFile(filepath.Join(dir, stateFile), []byte("{"), 0o600))
	must(t, Ensure(t.Context(), program(t), dir))
	eventually(t, "the fence reports the damage", func() bool { return strings.Contains(Problem(dir), "damaged") })
	saveLease(t, dir, time.Hour, idle)
	eventually(t, "the problem is gone", func() bool { return Running(dir) && Problem(dir) == "" })
}

func TestStop(t *testing.T) {
	dir := fenceDir(t)
	must(t, Stop(t.Context(), filepath.Join(dir, "missing")))
	saveLease(t, dir, time.Hour, idle)
	must(t, Ensure(t.Context(), program(t), dir))
	must(t, Stop(t.Context(), dir))
	if s := load(t, dir); Running(dir) || s.Armed || len(s.Pods) > 0 {
		t.Errorf("running: %t, state: %+v", Running(dir), s)
	}
}
