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
}

const (
	minMemory   = 64 << 20
	minMilliCPU = 10      // the kernel's smallest quota
	cpuPeriod   = 100_000 // microseconds; the kernel's default
)

func (l Limits) valid() error {
	if l.Memory != 0 && l.Memory < minMemory {
		return fmt.Errorf("testbed: memory of %d bytes: want at least %d", l.Memory, minMemory)
	}
	if l.MilliCPU != 0 && l.MilliCPU < minMilliCPU {
		return fmt.Errorf("testbed: %d thousandths of a core: want at least %d", l.MilliCPU, minMilliCPU)
	}
	return nil
}

// apply sets the limits on a node's cgroup.
func (l Limits) apply(id, node string) error {
	if l.Memory != 0 {
		if err := setLimit(id, node, "memory.limit_in_bytes", "memory.max", l.Memory); err != nil {
			return err
		}
	}
	if l.MilliCPU != 0 {
		return setLimit(id, node, "cpu.cfs_quota_us", "cpu.max", int64(l.MilliCPU)*cpuPeriod/1000)
	}
	return nil
}

// setLimit writes a value to the hierarchy that has the file's controller.
func setLimit(id, node, v1File, v2File string, value int64) error {
	hs, err := hierarchies()
	if err != nil {
		return err
	}
	for _, h := range hs {
		file := v1File
		if h.V2 {
			file = v2File
		}
		if err := writeCgroup(filepath.Join(h.node(id, node), file), strconv.FormatInt(value, 10)); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return fmt.Errorf("limit %s: this machine's cgroups have neither %s nor %s", node, v1File, v2File)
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
