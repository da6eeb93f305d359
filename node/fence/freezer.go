package fence

import (
	"os"
	"path/filepath"
	"strings"
)

// freezer returns the pod's cgroup in the freezer hierarchy of cgroup v1, or "" on v2.
func (c Cgroup) freezer() Cgroup {
	if _, err := os.Stat(filepath.Join(string(c), "cgroup.controllers")); err == nil {
		return ""
	}
	root, rest, found := strings.Cut(string(c), "/memory/")
	if !found {
		return ""
	}
	return Cgroup(filepath.Join(root, "freezer", rest))
}

// write writes to a file of the cgroup, and reports whether that worked.
func (c Cgroup) write(name, value string) bool {
	if c == "" {
		return false
	}
	f, err := os.OpenFile(filepath.Join(string(c), name), os.O_WRONLY, 0)
	if err != nil {
		return false
	}
	_, err = f.WriteString(value)
	return f.Close() == nil && err == nil
}

// Freeze keeps the pod's processes, and any that join them, from returning to user space. It does
// not wait for those in a system call. It returns false if the kernel cannot freeze the pod.
func (c Cgroup) Freeze() bool {
	if v1 := c.freezer(); v1 != "" {
		return v1.write("freezer.state", "FROZEN") && (v1.Populated() || !c.Populated())
	}
	return c.write("cgroup.freeze", "1")
}

// Thaw undoes [Cgroup.Freeze]. It returns false if the pod may still be frozen.
func (c Cgroup) Thaw() bool {
	if v1 := c.freezer(); v1 != "" {
		return v1.write("freezer.state", "THAWED")
	}
	return c.write("cgroup.freeze", "0")
}
