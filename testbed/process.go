package testbed

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// process identifies one process. The kernel reuses pids, but a pid and a start time are unique
// within one boot.
type process struct {
	PID   int    `json:"pid"`
	Start uint64 `json:"start"` // clock ticks since boot, field 22 of /proc/PID/stat
}

// statFields returns at least 20 fields of /proc/PID/stat, from the third on.
func statFields(pid int) ([]string, error) {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return nil, err
	}
	// The command name may hold spaces and parentheses; fields count from
	// the last closing one.
	s := string(b)
	fields := strings.Fields(s[strings.LastIndexByte(s, ')')+1:])
	if len(fields) < 20 {
		return nil, errors.New("short stat line")
	}
	return fields, nil
}

// identify reads the start time of a running process.
func identify(pid int) (process, error) {
	fields, err := statFields(pid)
	if err != nil {
		return process{}, fmt.Errorf("identify process %d: %w", pid, err)
	}
	start, err := strconv.ParseUint(fields[19], 10, 64)
	if err != nil {
		return process{}, fmt.Errorf("identify process %d: %w", pid, err)
	}
	return process{PID: pid, Start: start}, nil
}

// open returns a pidfd for p. The error wraps os.ErrProcessDone if p is gone or its pid has been
// reused.
func (p process) open() (*os.File, error) {
	if p.PID <= 0 {
		return nil, os.ErrProcessDone
	}
	fd, err := unix.PidfdOpen(p.PID, 0)
	if errors.Is(err, unix.ESRCH) || errors.Is(err, unix.EINVAL) {
		return nil, os.ErrProcessDone
	}
	if err != nil {
		return nil, fmt.Errorf("open process %d: %w", p.PID, err)
	}
	f := os.NewFile(uintptr(fd), "pidfd")
	now, err := identify(p.PID)
	if err != nil || now.Start != p.Start || exited(f, 0) {
		_ = f.Close()
		return nil, os.ErrProcessDone
	}
	return f, nil
}

// alive reports whether p is running and has not begun to exit. After reboot(2), a node's init
// cannot finish exiting while any process of the node is frozen.
func (p process) alive() bool {
	f, err := p.open()
	if err != nil {
		return false
	}
	_ = f.Close()
	fields, err := statFields(p.PID)
	if err != nil {
		return false
	}
	const exiting = 0x4 // PF_EXITING
	flags, err := strconv.ParseUint(fields[6], 10, 64)
	return err == nil && flags&exiting == 0
}

// exited waits up to d for the process of a pidfd to exit.
func exited(pidfd *os.File, d time.Duration) bool {
	fds := []unix.PollFd{{Fd: int32(pidfd.Fd()), Events: unix.POLLIN}}
	n, err := unix.Poll(fds, int(d.Milliseconds()))
	return err == nil && n == 1
}

// waitExit blocks until the process of a pidfd has exited or ctx is done. It reaps the process if
// it is our child.
func waitExit(ctx context.Context, pidfd *os.File, pid int) error {
	for !exited(pidfd, 100*time.Millisecond) {
		if err := ctx.Err(); err != nil {
			return fmt.Errorf("wait for process %d: %w", pid, err)
		}
	}
	_, _ = unix.Wait4(pid, nil, unix.WNOHANG, nil)
	return nil
}

// killAndWait sends SIGKILL to p and waits for it to exit. A process that is already gone is not an
// error.
func (p process) killAndWait(ctx context.Context, thaw func() error) error {
	f, err := p.open()
	if errors.Is(err, os.ErrProcessDone) {
		// A child that has already exited must still be reaped.
		if zombie, err := identify(p.PID); err == nil && zombie == p {
			_, _ = unix.Wait4(p.PID, nil, unix.WNOHANG, nil)
		}
		return nil
	}
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	if err := unix.PidfdSendSignal(int(f.Fd()), unix.SIGKILL, nil, 0); err != nil && !errors.Is(err, unix.ESRCH) {
		return fmt.Errorf("kill process %d: %w", p.PID, err)
	}
	if thaw != nil {
		if err := thaw(); err != nil {
			return err
		}
	}
	return waitExit(ctx, f, p.PID)
}

// hostPID translates nspid from init's pid namespace to ours.
func hostPID(init process, nspid int) (process, error) {
	ns, err := os.Readlink(fmt.Sprintf("/proc/%d/ns/pid", init.PID))
	if err != nil {
		return process{}, fmt.Errorf("find process %d of the node: %w", nspid, err)
	}
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return process{}, fmt.Errorf("find process %d of the node: %w", nspid, err)
	}
	want := strconv.Itoa(nspid)
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil {
			continue
		}
		if l, err := os.Readlink(fmt.Sprintf("/proc/%d/ns/pid", pid)); err != nil || l != ns {
			continue
		}
		status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
		if err != nil {
			continue
		}
		for line := range strings.Lines(string(status)) {
			if f := strings.Fields(line); len(f) > 1 && f[0] == "NSpid:" && f[len(f)-1] == want {
				return identify(pid)
			}
		}
	}
	return process{}, fmt.Errorf("find process %d of the node: %w", nspid, os.ErrProcessDone)
}

// bootID returns the host's boot ID. Pids, mounts and cgroups from an earlier boot no longer exist.
func bootID() (string, error) {
	b, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return "", fmt.Errorf("read boot id: %w", err)
	}
	return strings.TrimSpace(string(b)), nil
}
