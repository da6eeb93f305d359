package fence

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// Cgroup is the directory of a pod's cgroup. An empty or missing path has no processes.
type Cgroup string

// FindCgroup finds the cgroup that the kubelet created for a pod, with either cgroup driver.
func FindCgroup(uid string) Cgroup { return findCgroup("/sys/fs/cgroup", uid) }

func findCgroup(root, uid string) (found Cgroup) {
	if _, err := os.Stat(filepath.Join(root, "cgroup.controllers")); err != nil {
		root += "/memory/" // v1; the kubelet requires this controller
	}
	plain, slice := "pod"+uid, "-pod"+strings.ReplaceAll(uid, "-", "_")+".slice"
	_ = filepath.WalkDir(root, func(dir string, entry fs.DirEntry, err error) error {
		if err == nil && entry.IsDir() && (entry.Name() == plain || strings.HasSuffix(dir, slice)) {
			found = Cgroup(dir)
			return fs.SkipAll
		}
		return nil // other cgroups may vanish meanwhile
	})
	return found
}

// processes lists the processes in the cgroup and its children. populated can be true without any
// PIDs: a process in another PID namespace is listed as 0, and a list may be unreadable.
func (c Cgroup) processes() (pids []int, populated bool) {
	_ = filepath.WalkDir(string(c), func(dir string, entry fs.DirEntry, err error) error {
		var list []byte
		if err == nil && entry.IsDir() {
			list, err = os.ReadFile(filepath.Join(dir, "cgroup.procs"))
		}
		populated = populated || err != nil && !meansEmpty(err)
		for field := range strings.FieldsSeq(string(list)) {
			populated = true
			if pid, err := strconv.Atoi(field); err == nil && pid > 0 {
				pids = append(pids, pid)
			}
		}
		return nil
	})
	return pids, populated
}

// meansEmpty reports whether err means that a cgroup is gone or threaded. The parent of a threaded
// cgroup lists its processes.
func meansEmpty(err error) bool {
	return errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENODEV) || errors.Is(err, unix.EOPNOTSUPP)
}

// Populated reports whether any process of the pod is left. If it cannot tell, it returns true.
func (c Cgroup) Populated() bool {
	_, populated := c.processes()
	return populated
}

// Kill sends SIGKILL to all processes of the pod, and reports whether it was [Cgroup.Populated].
// A frozen pod runs no further instruction: it is thawed only when all its processes have the
// signal, which they need on cgroup v1 to exit.
func (c Cgroup) Kill() bool {
	pids, populated := c.processes()
	// cgroup v2 has this file since Linux 5.14. It also kills processes that are being forked.
	if !populated || c.write("cgroup.kill", "1") || c.killEach(pids) {
		c.Thaw() // the next check tries again
	}
	return populated
}

// killEach reports whether the listed processes were all that the pod has.
func (c Cgroup) killEach(pids []int) bool {
	for _, pid := range pids {
		_ = unix.Kill(pid, unix.SIGKILL) // the next check finds what is left
	}
	left, _ := c.processes()
	return len(pids) > 0 && !slices.ContainsFunc(left, func(pid int) bool { return !slices.Contains(pids, pid) })
}
