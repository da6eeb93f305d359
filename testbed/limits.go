package testbed

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// Limits are the resources of each node, including its pods. Zero means no limit.
type Limits struct {
	// Memory is in bytes. The node's /proc/meminfo shows it as the total, so the kubelet uses it as
	// the node's capacity.
	Memory int64 `json:"memory,omitempty"`
	// MilliCPU is processor time in thousandths of a core. The node still sees all cores.
	MilliCPU int `json:"milliCPU,omitempty"`
	// Weight is the whole cluster's share of a busy host, as a multiple of another program's. The
	// kernel caps it, on cgroup v2 at 100. Zero means 1.
	Weight int `json:"weight,omitempty"`
}

const (
	minMemory   = 64 << 20
	maxV2Weight = 10_000
	minMilliCPU = 10      // the kernel's smallest quota
	cpuPeriod   = 100_000 // microseconds; the kernel's default
	// daemonWeight is CPUWeight of the systemd unit, as a multiple of the default.
	daemonWeight = 2
)

func (l Limits) valid() error {
	if l.Memory != 0 && l.Memory < minMemory {
		return fmt.Errorf("testbed: memory of %d bytes: want at least %d", l.Memory, minMemory)
	}
	if l.MilliCPU != 0 && l.MilliCPU < minMilliCPU {
		return fmt.Errorf("testbed: %d thousandths of a core: want at least %d", l.MilliCPU, minMilliCPU)
	}
	if l.Weight < 0 {
		return fmt.Errorf("testbed: weight %d is negative", l.Weight)
	}
	return nil
}

// apply sets the limits on a node's cgroup, and the weight on the cluster's.
func (l Limits) apply(id, node string) error {
	quota, weight := int64(l.MilliCPU)*cpuPeriod/1000, int64(l.Weight)
	daemon := int64(0)
	if quota > 0 {
		daemon = daemonWeight
	}
	return errors.Join(
		setLimit(id, node, setting{"memory.limit_in_bytes", l.Memory}, setting{"memory.max", l.Memory}),
		setLimit(id, node, setting{"cpu.cfs_quota_us", quota}, setting{"cpu.max", quota}),
		setLimit(id, filepath.Join(node, leafMoot), setting{"cpu.shares", 1024 * daemon}, setting{"cpu.weight", 100 * daemon}),
		setLimit(id, "", setting{"cpu.shares", 1024 * weight}, setting{"cpu.weight", min(100*weight, maxV2Weight)}))
}

// setting is a value for a cgroup's file.
type setting struct {
	file  string
	value int64
}

// setLimit writes a setting to the hierarchy that has its controller, unless it is zero. Without a
// node it writes to the cluster's cgroup.
func setLimit(id, node string, v1, v2 setting) error {
	if v1.value == 0 {
		return nil
	}
	hs, err := hierarchies()
	if err != nil {
		return err
	}
	for _, h := range hs {
		s := v1
		if h.V2 {
			s = v2
		}
		if err := writeCgroup(filepath.Join(h.node(id, node), s.file), strconv.FormatInt(s.value, 10)); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return fmt.Errorf("set limits: this machine's cgroups have neither %s nor %s", v1.file, v2.file)
}

// showMemory is a step of the node's init. It covers /proc/meminfo with a copy that fits the limit.
// The copy does not change; the kubelet reads the memory in use from the node's cgroup.
func showMemory(b bootConfig) error {
	if b.Memory == 0 {
		return nil
	}
	info, err := os.ReadFile("/proc/meminfo")
	if err != nil {
		return err
	}
	own := filepath.Join(runDir, "meminfo")
	if err := os.WriteFile(own, []byte(withMemory(string(info), b.Memory)), 0o444); err != nil {
		return err
	}
	if err := unix.Mount(own, "/proc/meminfo", "", unix.MS_BIND, ""); err != nil {
		return fmt.Errorf("set the size of the memory: %w", err)
	}
	return nil
}

// withMemory rewrites the text of /proc/meminfo for an idle machine with that many bytes.
func withMemory(info string, bytes int64) string {
	var out strings.Builder
	for line := range strings.Lines(info) {
		switch name, _, _ := strings.Cut(line, ":"); name {
		case "MemTotal", "MemFree", "MemAvailable":
			fmt.Fprintf(&out, "%-15s %8d kB\n", name+":", bytes>>10)
		default:
			out.WriteString(line)
		}
	}
	return out.String()
}
