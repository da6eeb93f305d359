package preflight

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mootkube/moot/node/config"
)

// The minimum hardware; docs/resources.md has the measurements. A machine with less gets
// a warning, so that an upgrade never keeps a node from starting.
const (
	// minMemoryBytes is what the kernel leaves of 1 GB on boards with a GPU.
	minMemoryBytes = 850 << 20
	// maxSyncTime is how long the disk may take to make one write durable.
	maxSyncTime = 100 * time.Millisecond
	syncSamples = 5
)

// MemoryBytes returns the machine's memory, or this process's cgroup limit if that is
// lower. It returns 0 if the kernel does not tell.
func MemoryBytes() uint64 {
	var info unix.Sysinfo_t
	if unix.Sysinfo(&info) != nil {
		return 0
	}
	groups, _ := os.ReadFile("/proc/self/cgroup") // without it there is no limit to find
	total := uint64(info.Totalram) * uint64(info.Unit)
	return limitByCgroup(total, "/sys/fs/cgroup", string(groups))
}

// limitByCgroup lowers memory to the limits of the cgroups in groups, which has the
// format of /proc/self/cgroup, and of their parents.
func limitByCgroup(memory uint64, mount, groups string) uint64 {
	for line := range strings.Lines(groups) {
		fields := strings.SplitN(strings.TrimSpace(line), ":", 3)
		if len(fields) != 3 {
			continue
		}
		root, file := mount, "memory.max"
		if fields[1] == "memory" { // cgroup v1
			root, file = filepath.Join(mount, "memory"), "memory.limit_in_bytes"
		} else if fields[1] != "" {
			continue
		}
		for group := filepath.Join("/", fields[2]); ; group = filepath.Dir(group) {
			text, _ := os.ReadFile(filepath.Join(root, group, file)) // missing or "max": no limit
			if limit, err := strconv.ParseUint(strings.TrimSpace(string(text)), 10, 64); err == nil {
				memory = min(memory, limit)
			}
			if group == "/" {
				break
			}
		}
	}
	return memory
}

func checkMemory(config.Config) Finding { return memoryFinding(MemoryBytes()) }

func memoryFinding(bytes uint64) Finding {
	f := Finding{Name: "memory", Severity: OK, Detail: fmt.Sprintf("%d MiB", bytes>>20)}
	if bytes < minMemoryBytes {
		f.Severity, f.Hint = Warn, "a node needs 1 GB; with less, little is left for pods and the daemon may run out of memory"
	}
	return f
}

func checkDiskSpeed(cfg config.Config) Finding {
	return diskSpeedFinding(syncTime(nearestExisting(cfg.DataDir)))
}

func diskSpeedFinding(took time.Duration, err error) Finding {
	f := Finding{Name: "disk speed", Severity: OK}
	if err != nil { // the check of the data directory reports what keeps a node from starting
		f.Detail = "not measured: " + err.Error()
		return f
	}
	f.Detail = fmt.Sprintf("%.1f ms for a durable write", float64(took)/float64(time.Millisecond))
	if took > maxSyncTime {
		f.Severity, f.Hint = Warn, "every change of the cluster may wait this long; put --data-dir on a faster disk"
	}
	return f
}

// syncTime returns the median time of a small synced write in dir. The file has no name,
// so nothing is left behind.
func syncTime(dir string) (time.Duration, error) {
	file, err := os.OpenFile(dir, os.O_WRONLY|unix.O_TMPFILE, 0o600)
	if err != nil {
		return 0, err
	}
	defer func() { _ = file.Close() }()
	times := make([]time.Duration, syncSamples)
	for i := range times {
		start := time.Now()
		if _, err := file.Write(make([]byte, 4096)); err != nil {
			return 0, err
		}
		if err := file.Sync(); err != nil {
			return 0, err
		}
		times[i] = time.Since(start)
	}
	slices.Sort(times)
	return times[syncSamples/2], nil
}
