package fence

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"
)

// freezablePod returns a pod, and a function that reports whether the kernel has frozen it.
func freezablePod(t *testing.T, version string) (realPod, func() bool) {
	t.Helper()
	has := func(c Cgroup, file, text string) func() bool {
		return func() bool {
			content, err := os.ReadFile(filepath.Join(string(c), file))
			must(t, err)
			return strings.Contains(string(content), text)
		}
	}
	if version == "v2" {
		p := startPod(t, version)
		return p, has(p.Cgroup, "cgroup.events", "frozen 1")
	}
	if _, err := os.Stat("/sys/fs/cgroup/freezer/tasks"); err != nil || os.Geteuid() != 0 {
		t.Skip("needs root and cgroup v1")
	}
	var freezer Cgroup
	t.Cleanup(func() { _ = os.Remove(string(freezer)) }) // after the pod has ended
	p := startPodIn(t, "/sys/fs/cgroup/memory")
	freezer = p.Cgroup.freezer()
	must(t, os.Mkdir(string(freezer), 0o755))
	must(t, os.WriteFile(filepath.Join(string(freezer), "cgroup.procs"), []byte(strconv.Itoa(p.cmd.Process.Pid)), 0))
	return p, has(freezer, "freezer.state", "FROZEN")
}

func TestFenceFreezesPods(t *testing.T) {
	for version := range hierarchies {
		for _, end := range []string{"revoked", "reset"} {
			t.Run(version+","+end, func(t *testing.T) {
				p, frozen := freezablePod(t, version)
				t.Cleanup(func() { p.Cgroup.Thaw() })
				dir := fenceDir(t)
				save := func(left time.Duration, pod Pod) {
					must(t, Save(dir, State{Boot: load(t, dir).Boot, Armed: true, Deadline: Now() + left, FreezeFor: time.Hour, Pods: []Pod{pod}}))
				}
				save(0, p.Pod)
				must(t, Ensure(t.Context(), program(t), dir))
				eventually(t, "the pod is frozen", frozen)
				save(time.Hour, p.Pod)
				eventually(t, "the pod is thawed", func() bool { return !frozen() && p.Cgroup.Populated() })
				save(0, p.Pod)
				eventually(t, "the pod is frozen again", frozen)
				if end == "reset" {
					must(t, StopFreezing(dir))
				} else {
					save(time.Hour, revoked(p.Pod))
				}
				p.awaitKill(t)
				eventually(t, "new containers could run", func() bool { return !frozen() })
			})
		}
	}
}
