package fence

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mootkube/moot/gossip/ping"
)

// Name is the argv[0] that makes the binary run as the fence.
const Name = "moot-fence"

// processName is the name in the process list. It lets the fence survive "pkill moot".
const processName = "pod-fence"

const startWithin = 10 * time.Second

// Main runs the fence process and returns its exit status.
func Main(dir string) int {
	runtime.GOMAXPROCS(1)
	protect()
	var m machine
	f := fence{kill: Cgroup.Kill, freeze: Cgroup.Freeze, thaw: Cgroup.Thaw, feed: m.feed, reboot: m.reboot}
	for {
		replaced := false
		lock, err := takeOver(dir, func() {
			replaced = true
			_, _ = f.step(dir, Now()) // run reports what keeps failing
		})
		switch {
		case errors.Is(err, errRunning):
			return 0
		case err != nil:
			return 1
		case replaced: // the old fence may have left the watchdog on, and only its owner can turn it off
			_ = m.feed(f.state.Reset.Device())
		}
		ctx, cancel := context.WithCancel(context.Background())
		var serving sync.WaitGroup
		serving.Go(func() { servePings(ctx, dir, func(r ping.Request) []byte { return renew(dir, r.Payload, Now()) }) })
		f.run(dir)
		cancel()
		serving.Wait()
		_ = lock.Close()
		// The daemon may have added a pod and seen the lock just before it was released.
		if !needed(dir) {
			return 0
		}
	}
}

// protect lets the fence act in time on a machine that is short of memory or CPU. The fence also
// works if these calls fail.
func protect() {
	_ = os.WriteFile("/proc/self/comm", []byte(processName), 0)
	_ = os.WriteFile("/proc/self/oom_score_adj", []byte("-1000"), 0)
	_ = unix.Mlockall(unix.MCL_CURRENT | unix.MCL_FUTURE | unix.MCL_ONFAULT)
	for range 2 { // new threads inherit the priority, but one may have started during the first pass
		threads, _ := os.ReadDir("/proc/self/task")
		for _, thread := range threads {
			if id, err := strconv.Atoi(thread.Name()); err == nil {
				_ = unix.Setpriority(unix.PRIO_PROCESS, id, -20)
			}
		}
	}
}

// needed reports whether the fence has pods to watch or pings to answer.
func needed(dir string) bool {
	s, _ := read(dir) // an unreadable state lists no pods
	return len(s.Pods) > 0 || answersPings(dir)
}

// Running reports whether there is a fence for the directory.
func Running(dir string) bool {
	_, held := heldLock(dir)
	return held
}

// Ensure starts the binary at program as the fence, unless it is running. A fence of another binary
// is replaced. Call it after [Save] or [AnswerPings]. It returns when the fence runs or has found
// nothing to do, and fails after [startWithin].
func Ensure(ctx context.Context, program, dir string) error {
	if runs(program, dir) {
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
	return await(ctx, func() bool { return runs(program, dir) || ended.Load() && !needed(dir) })
}

// Stop ends the fence, which first turns off its watchdog, and deletes the state. The pods must be
// gone, because nothing fences them afterwards.
func Stop(ctx context.Context, dir string) (err error) {
	if err = StopPings(dir); err == nil && Running(dir) {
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
