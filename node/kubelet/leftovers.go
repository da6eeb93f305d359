package kubelet

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mootkube/moot/node/leftover"
)

// podGroups are the cgroups that a kubelet creates for pods, one per cgroup driver.
var podGroups = [...]string{"kubepods", "kubepods.slice"}

// containerLogs holds links to the files in [Config.PodLogsDir].
const containerLogs = "/var/log/containers"

// Directories returns the directories that a kubelet creates outside of the daemon's.
func (c *Config) Directories() []string { return []string{c.RootDir, c.PodLogsDir, containerLogs} }

// PodsDir returns the directory in RootDir that has a subdirectory for each pod, including the pods
// of an earlier kubelet.
func (c *Config) PodsDir() string { return filepath.Join(c.RootDir, "pods") }

// Made returns a function that reports whether a kubelet created the named entry in dir. dir is
// PodsDir or one of the Directories. RootDir may also hold the user's seccomp profiles and registry
// credentials.
func (c *Config) Made(dir string) func(name string) bool {
	if dir != c.RootDir {
		return leftover.All
	}
	return func(name string) bool { return slices.Contains(rootFiles, name) || slices.Contains(stateFiles, name) }
}

// rootFiles are the entries that a kubelet creates in its directory, in addition to stateFiles.
// `make accept-hosts` detects names that are missing here.
var rootFiles = []string{
	"pods", "plugins", "plugins_registry", "pod-resources", "pods-api", "device-plugins", "checkpoints",
	"image_manager", "pki", "graceful_node_shutdown_state",
}

// Serves reports whether any kubelet runs on this machine. There can be only one, and the usual
// directories belong to it.
func (c *Config) Serves() bool {
	listener, err := net.Listen("tcp", c.Listen.String())
	if err == nil {
		_ = listener.Close()
	}
	return errors.Is(err, syscall.EADDRINUSE)
}

// Leftovers lists what a kubelet leaves on the machine besides its directories: the cgroups of pods,
// including orphaned processes.
func Leftovers(cfg Config) ([]leftover.Item, error) {
	groups, err := cfg.podCgroups()
	if err != nil || len(groups) == 0 {
		return nil, err
	}
	return []leftover.Item{{Name: "cgroups of pods: " + strings.Join(groups, ", "), Remove: func(ctx context.Context) error {
		var errs []error
		for _, dir := range groups {
			errs = append(errs, removeCgroup(ctx, dir))
		}
		return errors.Join(errs...)
	}}}, nil
}

func (c *Config) podCgroups() ([]string, error) {
	mounts, err := leftover.MountsBelow("/sys/fs", leftover.All)
	if err != nil {
		return nil, err
	}
	var found []string
	for _, m := range mounts {
		if m.Type != "cgroup" && m.Type != "cgroup2" {
			continue
		}
		for _, name := range podGroups {
			if dir := filepath.Join(m.Path, c.CgroupRoot, name); isDir(dir) {
				found = append(found, dir)
			}
		}
	}
	slices.Sort(found)
	return found, nil
}

// removeCgroup removes a cgroup with those below it, and kills what runs there.
func removeCgroup(ctx context.Context, dir string) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	if slice := filepath.Base(dir); strings.HasSuffix(slice, ".slice") {
		// systemd manages the slice, and forgets it only when it is stopped.
		if out, err := exec.CommandContext(ctx, "systemctl", "stop", slice).CombinedOutput(); err != nil {
			return fmt.Errorf("stop %s: %w: %s", slice, err, strings.TrimSpace(string(out)))
		}
	}
	for {
		err := removeCgroups(dir)
		if !errors.Is(err, unix.EBUSY) {
			return err
		}
		select {
		case <-time.After(50 * time.Millisecond):
		case <-ctx.Done():
			return fmt.Errorf("remove cgroup %s: its processes do not end", dir)
		}
	}
}

func removeCgroups(dir string) error {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("remove cgroup: %w", err)
	}
	for _, e := range entries {
		if e.IsDir() {
			if err := removeCgroups(filepath.Join(dir, e.Name())); err != nil {
				return err
			}
		}
	}
	// A process that is missed or cannot be killed keeps the cgroup busy.
	procs, _ := os.ReadFile(filepath.Join(dir, "cgroup.procs"))
	for text := range strings.FieldsSeq(string(procs)) {
		if pid, err := strconv.Atoi(text); err == nil && pid > 1 {
			_ = unix.Kill(pid, unix.SIGKILL)
		}
	}
	if err := unix.Rmdir(dir); err != nil && !errors.Is(err, unix.ENOENT) {
		return &os.PathError{Op: "remove cgroup", Path: dir, Err: err}
	}
	return nil
}
