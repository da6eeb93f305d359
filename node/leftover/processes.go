package leftover

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// How long to wait for killed processes to exit, and the polling interval.
const (
	killWithin = 30 * time.Second
	endPoll    = 50 * time.Millisecond
)

// Process is a running process of this machine.
type Process struct {
	PID, Parent int
	Args        []string
	start       string // start time; identifies the process together with the PID
}

// Processes lists the running processes, except kernel threads and zombies.
func Processes() ([]Process, error) {
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return nil, fmt.Errorf("list processes: %w", err)
	}
	var all []Process
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil {
			continue
		}
		if p, ok := readProcess(pid); ok {
			all = append(all, p)
		}
	}
	return all, nil
}

// InSameNamespaces reports whether the process is in the same network and PID namespaces as this one. A process
// in a container, such as another node, is not.
func (p Process) InSameNamespaces() bool {
	for _, namespace := range []string{"net", "pid"} {
		own, err := os.Readlink("/proc/self/ns/" + namespace)
		if err != nil {
			return false
		}
		if theirs, err := os.Readlink(fmt.Sprintf("/proc/%d/ns/%s", p.PID, namespace)); err != nil || theirs != own {
			return false
		}
	}
	return true
}

func readProcess(pid int) (Process, bool) {
	dir := filepath.Join("/proc", strconv.Itoa(pid))
	stat, err := os.ReadFile(filepath.Join(dir, "stat"))
	if err != nil {
		return Process{}, false
	}
	args, err := os.ReadFile(filepath.Join(dir, "cmdline"))
	if err != nil || len(args) == 0 {
		return Process{}, false
	}
	// The name in parentheses may contain any character.
	fields := bytes.Fields(stat[bytes.LastIndexByte(stat, ')')+1:])
	if len(fields) < 20 {
		return Process{}, false
	}
	parent, err := strconv.Atoi(string(fields[1]))
	if err != nil {
		return Process{}, false
	}
	return Process{
		PID: pid, Parent: parent, start: string(fields[19]),
		Args: strings.Split(strings.TrimRight(string(args), "\x00"), "\x00"),
	}, true
}

// Descendants returns the processes in all that descend from one of roots.
func Descendants(all []Process, roots []Process) []Process {
	in := make(map[int]bool, len(roots))
	for _, r := range roots {
		in[r.PID] = true
	}
	var found []Process
	for grown := true; grown; {
		grown = false
		for _, p := range all {
			if in[p.Parent] && !in[p.PID] {
				in[p.PID], grown = true, true
				found = append(found, p)
			}
		}
	}
	return found
}

// End sends SIGTERM to the processes, and kills those that are still running after patience.
func End(ctx context.Context, processes []Process, patience time.Duration) error {
	if err := signal(ctx, processes, unix.SIGTERM, patience); err == nil || ctx.Err() != nil {
		return err
	}
	return Kill(ctx, processes)
}

// Kill kills processes, and waits until they are gone.
func Kill(ctx context.Context, processes []Process) error {
	return signal(ctx, processes, unix.SIGKILL, killWithin)
}

func signal(ctx context.Context, processes []Process, sig unix.Signal, within time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	for _, p := range processes {
		if !p.alive() {
			continue
		}
		if err := unix.Kill(p.PID, sig); err != nil && !errors.Is(err, unix.ESRCH) {
			return fmt.Errorf("end process %d (%s): %w", p.PID, p.Args[0], err)
		}
	}
	for _, p := range processes {
		for p.alive() {
			select {
			case <-time.After(endPoll):
			case <-ctx.Done():
				return fmt.Errorf("process %d (%s) does not end", p.PID, p.Args[0])
			}
		}
	}
	return nil
}

func (p Process) alive() bool {
	now, ok := readProcess(p.PID)
	return ok && now.start == p.start
}
