package fence

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Name is the argv[0] that makes the binary run as the fence.
const Name = "moot-fence"

const startWithin = 10 * time.Second

// Main runs the fence process and returns its exit status.
func Main(dir string) int {
	runtime.GOMAXPROCS(1)
	// The fence works without these. With them it survives "pkill moot", and acts in time on a
	// machine that is short of memory.
	_ = os.WriteFile("/proc/self/comm", []byte("pod-fence"), 0)
	_ = os.WriteFile("/proc/self/oom_score_adj", []byte("-1000"), 0)
	_ = unix.Mlockall(unix.MCL_CURRENT | unix.MCL_ONFAULT)
	var m machine
	f := fence{kill: Cgroup.Kill, feed: m.feed, reboot: m.reboot}
	for {
		lock, err := os.OpenFile(filepath.Join(dir, lockFile), os.O_RDWR|os.O_CREATE, 0o600)
		if err != nil {
			return 1
		}
		switch err := unix.FcntlFlock(lock.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_WRLCK}); {
		case errors.Is(err, unix.EAGAIN):
			return 0 // another fence runs
		case err != nil:
			return 1
		}
		f.run(dir)
		_ = lock.Close()
		// The daemon may have added a pod and seen the lock just before it was released.
		if !listsPods(dir) {
			return 0
		}
	}
}

func listsPods(dir string) bool {
	s, _ := read(dir) // an unreadable state lists no pods
	return len(s.Pods) > 0
}

// Running reports whether there is a fence for the directory.
func Running(dir string) bool {
	lock, err := os.Open(filepath.Join(dir, lockFile))
	if err != nil {
		return false
	}
	defer func() { _ = lock.Close() }()
	probe := unix.Flock_t{Type: unix.F_RDLCK}
	return unix.FcntlFlock(lock.Fd(), unix.F_OFD_GETLK, &probe) == nil && probe.Type != unix.F_UNLCK
}

// Ensure starts the binary at program as the fence, unless a fence is running. Call it after
// [Save]. It returns when the fence runs or has found no pod to watch, and fails after
// [startWithin].
func Ensure(ctx context.Context, program, dir string) error {
	if Running(dir) {
		return nil
	}
	if err := start(ctx, program, dir); err != nil {
		return fmt.Errorf("start the fence: %w", err)
	}
	return nil
}

func start(ctx context.Context, program, dir string) (err error) {
	// The fence has another working directory.
	if program, err = filepath.Abs(program); err != nil {
		return err
	}
	if dir, err = filepath.Abs(dir); err != nil {
		return err
	}
	cmd := &exec.Cmd{Path: program, Args: []string{Name, dir}, Dir: "/", SysProcAttr: &syscall.SysProcAttr{Setsid: true}}
	if err := cmd.Start(); err != nil {
		return err
	}
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	var ended atomic.Bool
	go func() { // it may outlive the daemon
		if err := cmd.Wait(); err != nil {
			fail(err)
		} else {
			ended.Store(true)
		}
	}()
	return await(ctx, func() bool { return Running(dir) || ended.Load() && !listsPods(dir) })
}

// Stop ends the fence, which first turns off its watchdog, and deletes the state. The pods must be
// gone, because nothing fences them afterwards.
func Stop(ctx context.Context, dir string) (err error) {
	if Running(dir) {
		if err = Save(dir, State{}); err == nil {
			err = await(ctx, func() bool { return !Running(dir) })
		}
	}
	if err = errors.Join(err, os.RemoveAll(filepath.Join(dir, stateFile))); err != nil {
		return fmt.Errorf("stop the fence: %w", err)
	}
	return nil
}

func await(ctx context.Context, done func() bool) error {
	ctx, cancel := context.WithTimeout(ctx, startWithin)
	defer cancel()
	tick := time.NewTicker(5 * time.Millisecond)
	defer tick.Stop()
	for !done() {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return nil
}
