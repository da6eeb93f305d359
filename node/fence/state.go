// Package fence stops the pods that must not run twice when their node's lease ends. It freezes
// them, and thaws them if the node gets a new lease. It kills those that the daemon revokes, and
// those that have been frozen for too long.
//
// The fence is a small separate process, so it works when the daemon hangs or is gone. The daemon
// writes a [State] to a directory that a reboot clears. The fence only reads it, so neither ever
// waits for the other. The fence acts on cgroups and needs no container runtime. If the file is
// damaged or deleted, it uses the last state that it read.
//
// The fence also answers other members' pings, which shows them that the machine is running; see
// [AnswerPings]. It exits when it has neither pods nor pings to attend to.
//
// A fence outlives upgrades of the daemon, so fields of State may be added but never changed.
package fence

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mootkube/moot/node/atomicfile"
)

// The files in the fence's directory.
const (
	stateFile   = "state.json"
	lockFile    = "lock"    // locked by the fence process
	problemFile = "problem" // the fence's current error, if any
)

var errDamaged = errors.New("the file is damaged")

// Pod is a pod that the fence watches.
type Pod struct {
	UID      string `json:"uid"`
	Identity string `json:"identity"`         // namespace/name
	Claims   string `json:"claims,omitempty"` // identities that it shares with other pods here, separated by spaces
	Cgroup   Cgroup `json:"cgroup"`
	// Revoked is set if the pod may have been replaced. It is killed even if the node has a new
	// lease.
	Revoked bool `json:"revoked,omitempty"`
}

// Identities returns all that the pod must hold, its own first.
func (p Pod) Identities() []string { return append([]string{p.Identity}, strings.Fields(p.Claims)...) }

// State is what the daemon tells the fence.
type State struct {
	Boot     string        `json:"boot"` // the kernel's boot ID
	Armed    bool          `json:"armed"`
	Deadline time.Duration `json:"deadlineNs"` // by [Now]; zero revokes all pods
	Reset    Reset         `json:"reset"`
	Pods     []Pod         `json:"pods"`
	// FreezeFor is how long pods stay frozen after the lease, before they are killed.
	FreezeFor time.Duration `json:"freezeForNs,omitempty"`
	// Lease is the length of a lease that comes directly from the leader, and Renewed is the end of
	// the last one. See [Renewal].
	Lease   time.Duration `json:"leaseNs,omitempty"`
	Renewed time.Duration `json:"-"`
}

// Expired reports whether the node's lease has ended.
func (s State) Expired(now time.Duration) bool {
	return s.Armed && (s.Deadline == 0 || now >= max(s.Deadline, s.Renewed))
}

// Revokes reports whether the pods are to be killed rather than frozen.
func (s State) Revokes(now time.Duration) bool {
	return s.Expired(now - s.FreezeFor)
}

// Now returns the time since boot. It cannot be set, and includes the time in suspend.
func Now() time.Duration {
	var t unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &t); err != nil {
		panic(fmt.Sprintf("read the boot clock: %v", err)) // every supported kernel has it
	}
	return time.Duration(t.Nano())
}

// Load returns the state that was saved since this boot, or an empty one. A damaged file counts
// as an expired lease without pods, since other nodes may have replaced whatever still runs. The
// next [Save] repairs it.
func Load(dir string) (State, error) {
	id, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return State{}, fmt.Errorf("read boot ID: %w", err)
	}
	boot := string(bytes.TrimSpace(id))
	switch s, err := read(dir); {
	case errors.Is(err, errDamaged), err == nil && s.Boot == "":
		return State{Boot: boot, Armed: true}, nil
	case errors.Is(err, fs.ErrNotExist), err == nil && s.Boot != boot:
		return State{Boot: boot}, nil
	default:
		return s, err
	}
}

func read(dir string) (s State, err error) {
	path := filepath.Join(dir, stateFile)
	data, err := os.ReadFile(path)
	if err != nil {
		return State{}, fmt.Errorf("read the fence's state: %w", err)
	}
	if err := json.Unmarshal(data, &s); err != nil {
		return State{}, fmt.Errorf("read %s: %w: %w", path, errDamaged, err)
	}
	s.LoadRenewed(dir)
	return s, nil
}

// Save replaces the state. The fence acts on it within [checkEvery].
func Save(dir string, s State) error {
	data, err := json.Marshal(s)
	if err == nil {
		err = os.MkdirAll(dir, 0o700)
	}
	if err == nil {
		err = atomicfile.Write(filepath.Join(dir, stateFile), data, 0o600)
	}
	if err != nil {
		return fmt.Errorf("write the fence's state: %w", err)
	}
	return nil
}

// StopFreezing kills the pods that are frozen, and makes the fence kill the others when their lease
// ends. On cgroup v1, nothing else can remove a frozen pod. The daemon must not be running.
func StopFreezing(dir string) error {
	s, err := Load(dir)
	if err != nil || len(s.Pods) == 0 {
		return err
	}
	s.FreezeFor = 0
	err = Save(dir, s)
	for _, pod := range s.Pods {
		if pod.Revoked || s.Expired(Now()) {
			pod.Cgroup.Kill() // the fence may be gone
		}
	}
	return err
}

// Problem returns the current error of a running fence, or "".
func Problem(dir string) string {
	if !Running(dir) {
		return ""
	}
	text, _ := os.ReadFile(filepath.Join(dir, problemFile)) // a missing file means no problem
	return string(text)
}
