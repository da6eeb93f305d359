package runtime

import (
	"os"
	"os/exec"
	"path"
	"strings"
	"testing"
)

// TestPodsOfAnotherRuntime uses a shim with a child process, like those that a stopped k3s leaves
// behind.
func TestPodsOfAnotherRuntime(t *testing.T) {
	cgroups, err := os.ReadFile("/proc/self/cgroup")
	if err != nil {
		t.Fatal(err)
	}
	first, _, _ := strings.Cut(string(cgroups), "\n")
	group := first[strings.LastIndex(first, ":")+1:]

	cfg := DefaultConfig()
	shim := exec.CommandContext(t.Context(), "/bin/sh")
	shim.Args = []string{"/x/containerd-shim-runc-v2", "-c", "sleep 1000 & until grep -qa ^sleep /proc/$!/cmdline; do :; done; echo; read line; kill $!", "sh", "-address", "/run/k3s/containerd/containerd.sock"}
	started, err := shim.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	end, err := shim.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := shim.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() {
		_ = end.Close()
		_ = shim.Wait()
	}()
	if _, err := started.Read(make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
	own := cfg
	own.Socket = "/run/k3s/containerd/containerd.sock"
	for _, c := range []struct {
		what  string
		cfg   Config
		group string
		want  bool
	}{
		{"another runtime's", cfg, group, true},
		{"in other cgroups", cfg, path.Join(group, "kubepods"), false},
		{"our own", own, group, false},
	} {
		if got, err := OthersRunPods(c.cfg, c.group); err != nil || got != c.want {
			t.Errorf("%s: %v, %v; want %v", c.what, got, err, c.want)
		}
	}
}
