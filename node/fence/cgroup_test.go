package fence

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// tree returns a directory with these files.
func tree(t *testing.T, files map[string]string) string {
	t.Helper()
	root := t.TempDir()
	for name, content := range files {
		path := filepath.Join(root, name)
		must(t, os.MkdirAll(filepath.Dir(path), 0o700))
		must(t, os.WriteFile(path, []byte(content), 0o600))
	}
	return root
}

func TestFindCgroup(t *testing.T) {
	for _, c := range []struct {
		name, dir string
		v2, found bool
	}{
		{"cgroupfs driver", "kubepods/burstable/pod12-34", true, true},
		{"systemd driver", "kubepods.slice/kubepods-pod12_34.slice", true, true},
		{"version 1", "memory/kubepods/pod12-34", false, true},
		{"another controller", "cpu/kubepods/pod12-34", false, false},
		{"another pod", "kubepods/pod12-345", true, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			files := map[string]string{c.dir + "/container/cgroup.procs": ""}
			if c.v2 {
				files["cgroup.controllers"] = ""
			}
			root, want := tree(t, files), ""
			if c.found {
				want = c.dir
			}
			if got := strings.TrimPrefix(string(findCgroup(root, "12-34")), root+"/"); got != want {
				t.Errorf("got %q, want %q", got, want)
			}
		})
	}
}

func TestPopulated(t *testing.T) {
	for _, c := range []struct {
		name, file, content string
		want                bool
	}{
		{"empty", "pod/cgroup.procs", "", false},
		{"gone", "other/cgroup.procs", "7\n", false},
		{"a process", "pod/cgroup.procs", "7\n", true},
		{"a process in a container", "pod/container/cgroup.procs", "7\n8\n", true},
		{"a process in another PID namespace", "pod/cgroup.procs", "0\n", true},
		{"an unreadable list", "pod/cgroup.procs/file", "", true},
	} {
		cgroup := Cgroup(filepath.Join(tree(t, map[string]string{c.file: c.content}), "pod"))
		if got := cgroup.Populated(); got != c.want {
			t.Errorf("%s: got %t", c.name, got)
		}
	}
	if Cgroup("").Populated() {
		t.Error("a pod without a cgroup has processes")
	}
}
