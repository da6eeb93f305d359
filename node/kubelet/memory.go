package kubelet

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"k8s.io/apimachinery/pkg/api/resource"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/kubernetes/cmd/kubelet/app/options"
	"k8s.io/kubernetes/pkg/kubelet/eviction"
	evictionapi "k8s.io/kubernetes/pkg/kubelet/eviction/api"
)

const mib = 1 << 20

// memory measures memory as the kubelet's eviction does, but without its delay of ten seconds. All
// sizes are in bytes.
type memory struct {
	root      string // the root cgroup of the memory controller
	parent    string // the cgroup that contains the one of all pods
	capacity  int64
	threshold int64 // the kubelet evicts pods when less is available
}

func newMemory(s *options.KubeletServer) (memory, error) {
	m := memory{root: cgroupMountPoint}
	if v1 := filepath.Join(cgroupMountPoint, "memory"); isDir(v1) {
		m.root = v1
	}
	m.parent = filepath.Join(m.root, s.CgroupRoot)
	info, err := readNumbers("/proc/meminfo")
	if err != nil {
		return m, fmt.Errorf("read the size of memory: %w", err)
	}
	m.capacity = info["MemTotal:"] << 10
	thresholds, err := eviction.ParseThresholdConfig(nil, s.EvictionHard, s.EvictionSoft, s.EvictionSoftGracePeriod, nil)
	for _, t := range thresholds {
		if t.Signal == evictionapi.SignalMemoryAvailable {
			m.threshold = max(m.threshold, evictionapi.GetThresholdQuantity(t.Value, resource.NewQuantity(m.capacity, resource.BinarySI)).Value())
		}
	}
	return m, err
}

// spare returns how much more the pods can use before the kubelet evicts one. It may be negative.
func (m memory) spare() int64 {
	available := m.capacity
	for _, dir := range append(m.podsCgroups(), m.root) {
		limit := m.capacity
		if n, ok := readNumber(dir, "memory.max", "memory.limit_in_bytes"); ok {
			limit = min(limit, n)
		}
		available = min(available, limit-workingSet(dir))
	}
	return available - m.threshold
}

// podsCgroups returns the possible cgroups of all pods. At most one is in use.
func (m memory) podsCgroups() (dirs []string) {
	for _, name := range podGroups {
		dirs = append(dirs, filepath.Join(m.parent, name))
	}
	return dirs
}

// podsUse returns the working set of all pods.
func (m memory) podsUse() (sum int64) {
	for _, dir := range m.podsCgroups() {
		sum += workingSet(dir)
	}
	return sum
}

// podCgroup returns a pod's cgroup, or "" if it has none.
func (m memory) podCgroup(uid types.UID) string {
	name := "pod" + string(uid)
	slice := strings.ReplaceAll(name, "-", "_") + ".slice"
	for _, path := range []string{
		"kubepods/" + name, "kubepods.slice/kubepods-" + slice,
		"kubepods/burstable/" + name, "kubepods.slice/kubepods-burstable.slice/kubepods-burstable-" + slice,
		"kubepods/besteffort/" + name, "kubepods.slice/kubepods-besteffort.slice/kubepods-besteffort-" + slice,
	} {
		if dir := filepath.Join(m.parent, path); isDir(dir) {
			return dir
		}
	}
	return ""
}

// workingSet returns what a cgroup uses without its inactive page cache, or 0 if it does not exist.
func workingSet(dir string) int64 {
	stat, _ := readNumbers(filepath.Join(dir, "memory.stat"))
	used, ok := readNumber(dir, "memory.current", "memory.usage_in_bytes")
	if !ok { // the root of v2
		used = stat["anon"] + stat["file"]
	}
	inactive, v1 := stat["total_inactive_file"]
	if !v1 {
		inactive = stat["inactive_file"]
	}
	return max(0, used-inactive)
}

// processesIn lists the processes of a cgroup and of those below it.
func processesIn(dir string) (pids []int) {
	_ = filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error { // cgroups come and go
		if err == nil && e.IsDir() {
			text, _ := os.ReadFile(filepath.Join(path, "cgroup.procs"))
			for field := range strings.FieldsSeq(string(text)) {
				if pid, err := strconv.Atoi(field); err == nil && pid > 1 {
					pids = append(pids, pid)
				}
			}
		}
		return nil
	})
	return pids
}

// readNumber returns the content of the first of the files in dir that holds a number.
func readNumber(dir string, files ...string) (int64, bool) {
	for _, file := range files {
		text, _ := os.ReadFile(filepath.Join(dir, file))
		if n, err := strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64); err == nil {
			return n, true
		}
	}
	return 0, false
}

// readNumbers reads a file whose lines start with a name and a number.
func readNumbers(file string) (map[string]int64, error) {
	text, err := os.ReadFile(file)
	return parseNumbers(string(text)), err
}

func parseNumbers(text string) map[string]int64 {
	numbers := map[string]int64{}
	for line := range strings.Lines(text) {
		if fields := strings.Fields(line); len(fields) >= 2 {
			if n, err := strconv.ParseInt(fields[1], 10, 64); err == nil {
				numbers[fields[0]] = n
			}
		}
	}
	return numbers
}
