package reset

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/mootkube/moot/node/config"
	"github.com/mootkube/moot/node/datadir"
	"github.com/mootkube/moot/node/leftover"
)

// onOwnMachine runs the rest of a test in namespaces that hide this machine's processes, mounts,
// interfaces and firewall, so that a reset can only remove the test's. It returns false in the
// original test process.
func onOwnMachine(t *testing.T) bool {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	const inside = "MOOT_TEST_OWN_MACHINE"
	if os.Getenv(inside) == "" {
		cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$", "-test.v")
		cmd.Env = append(os.Environ(), inside+"=1")
		cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWNS | unix.CLONE_NEWPID | unix.CLONE_NEWNET}
		if out, err := cmd.CombinedOutput(); err != nil || !strings.Contains(string(out), "--- PASS: "+t.Name()) {
			t.Errorf("%v\n%s", err, out)
		}
		return false
	}
	mount(t, "", "/", "", unix.MS_REC|unix.MS_PRIVATE)
	mount(t, "proc", "/proc", "proc", 0)
	for _, dir := range []string{"/sys/fs", "/run", "/var", "/etc/cni", "/opt"} {
		if _, err := os.Stat(dir); err == nil {
			mount(t, "tmpfs", dir, "tmpfs", 0)
		}
	}
	return true
}

func mount(t *testing.T, source, target, kind string, flags uintptr) {
	t.Helper()
	if err := unix.Mount(source, target, kind, flags, ""); err != nil {
		t.Fatalf("mount %s: %v", target, err)
	}
}

func writeFiles(t *testing.T, paths ...string) {
	t.Helper()
	for _, path := range paths {
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte("{}"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

// startShim starts a process that looks like a shim of the runtime at socket, with one container.
func startShim(t *testing.T, socket string) *exec.Cmd {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "/bin/sh")
	cmd.Args = []string{"/x/containerd-shim-runc-v2", "-c", "sleep 1000 & wait", "sh", "-address", socket}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	go func() { _ = cmd.Wait() }() // otherwise it would remain as a zombie
	return cmd
}

func addBridge(t *testing.T, name string) {
	t.Helper()
	if err := netlink.LinkAdd(&netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: name}}); err != nil {
		t.Fatal(err)
	}
}

func names(items []leftover.Item) string {
	var out []string
	for _, item := range items {
		out = append(out, item.Name)
	}
	return strings.Join(out, "\n")
}

// Another Kubernetes distribution uses the standard paths, before and after Moot.
func TestResetLeavesOthersAlone(t *testing.T) {
	if !onOwnMachine(t) {
		return
	}
	theirs := []string{"/var/lib/kubelet/pods/uid/volume", "/var/log/pods/shop/0.log", "/opt/cni/bin/bridge", "/run/k3s/containerd/socket"}
	writeFiles(t, theirs...)
	shim := startShim(t, "/run/k3s/containerd/containerd.sock")
	addBridge(t, "moot-lab")
	if out, err := exec.CommandContext(t.Context(), "nft", "add table inet moot_lab").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	r := Node{Config: config.Default()}
	for range 2 {
		items, err := r.Leftovers(t.Context())
		if err != nil || len(items) > 0 {
			t.Errorf("listed, %v:\n%s", err, names(items))
		}
		if err := r.Run(t.Context(), func(string) {}); err != nil {
			t.Error(err)
		}
	}
	if missing := slices.DeleteFunc(theirs, exists); len(missing) > 0 {
		t.Errorf("deleted %q", missing)
	}
	if err := shim.Process.Signal(syscall.Signal(0)); err != nil {
		t.Errorf("the other runtime's shim: %v", err)
	}
	if _, err := netlink.LinkByName("moot-lab"); err != nil {
		t.Errorf("a bridge whose name begins like ours: %v", err)
	}
	if out, err := exec.CommandContext(t.Context(), "nft", "list table inet moot_lab").CombinedOutput(); err != nil {
		t.Errorf("a table whose name begins like ours: %v: %s", err, out)
	}
}

// Moot's kubelet reused the directory that another kubelet left.
func TestResetTellsPodsApart(t *testing.T) {
	if !onOwnMachine(t) {
		return
	}
	earlier, ours := "/var/lib/kubelet/pods/earlier/volumes/photo", "/var/lib/kubelet/pods/ours/secret/key"
	writeFiles(t, earlier)
	mount(t, "tmpfs", "/var/lib/kubelet/pods/earlier/volumes", "tmpfs", 0)
	writeFiles(t, earlier)
	cfg := config.Default()
	found, err := ListDirectories(&cfg)
	if err != nil {
		t.Fatal(err)
	}
	writeFiles(t, datadir.MembershipFile(cfg.DataDir), filepath.Join(cfg.StateDir, "moot.sock"))
	if err := RecordHost(&cfg, found); err != nil {
		t.Fatal(err)
	}
	writeFiles(t, ours)
	mount(t, "tmpfs", filepath.Dir(ours), "tmpfs", 0)
	if err := (&Node{Config: cfg}).Run(t.Context(), func(string) {}); err != nil {
		t.Fatal(err)
	}
	if !exists(earlier) || exists("/var/lib/kubelet/pods/ours") {
		t.Errorf("the earlier pod's volume exists: %v; our pod's directory: %v", exists(earlier), exists("/var/lib/kubelet/pods/ours"))
	}
}

// The daemon can no longer start, and half of its data is gone.
func TestResetRemovesTheNode(t *testing.T) {
	if !onOwnMachine(t) {
		return
	}
	const standIn = "moot-standin"
	theirs := []string{
		"/var/lib/kubelet/seccomp/mine.json", "/opt/cni/bin/bridge", "/var/disk/photo",
		"/var/lib/moot/notes.txt",
	}
	writeFiles(t, theirs...)
	cfg := config.Default()
	found, err := ListDirectories(&cfg)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.MkdirAll(cfg.StateDir, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := RecordHost(&cfg, found); err != nil {
		t.Fatal(err)
	}
	ours := []string{
		"/var/lib/moot/membership.json", "/var/lib/moot/store/1.sst", "/var/lib/moot/volumes/pvc-1/disk/x", "/var/lib/kubelet/pods/uid/secret/x",
		"/var/log/pods/shop/0.log", "/opt/cni/bin/moot", "/etc/cni/net.d/10-moot.conflist", "/run/moot/moot.sock",
		"/run/moot/default-audit-policy.yaml",
	}
	if !exists("/etc/cni") { // creating it here would leave it on the host
		ours = slices.DeleteFunc(ours, func(path string) bool { return strings.HasPrefix(path, "/etc/") })
	}
	later := []string{"/var/lib/moot/images/app.tar", "/var/lib/kubelet/config.json"} // added by users
	theirs = append(theirs, later...)
	writeFiles(t, slices.Concat(ours, later)...)
	mount(t, "/var/disk", "/var/lib/moot/volumes/pvc-1/disk", "", unix.MS_BIND)
	mount(t, "tmpfs", "/var/lib/kubelet/pods/uid/secret", "tmpfs", 0)
	shim := startShim(t, cfg.RuntimeSocket())
	addBridge(t, standIn)

	r := Node{Config: cfg}
	visible := slices.DeleteFunc(slices.Clone(ours), func(path string) bool { return !exists(path) }) // not below a mount
	items, err := r.Leftovers(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"running pods: 1", "pvc-1", "/var/lib/moot/volumes/pvc-1/disk", "except for config.json, seccomp", "are kept: images"} {
		if !strings.Contains(names(items), want) {
			t.Errorf("%q is not listed:\n%s", want, names(items))
		}
	}
	if missing := slices.DeleteFunc(visible, exists); len(missing) > 0 {
		t.Errorf("listing deleted %q", missing)
	}
	if err := r.Run(t.Context(), func(string) {}); err != nil {
		t.Fatal(err)
	}
	if left := slices.DeleteFunc(ours, func(path string) bool { return !exists(path) }); len(left) > 0 {
		t.Errorf("left: %q", left)
	}
	if missing := slices.DeleteFunc(theirs, exists); len(missing) > 0 {
		t.Errorf("deleted %q", missing)
	}
	if err := shim.Process.Signal(syscall.Signal(0)); err == nil {
		t.Error("the shim is still running")
	}
	if _, err := netlink.LinkByName(standIn); err == nil {
		t.Error("the stand-in interface exists")
	}
	if items, err = r.Leftovers(context.Background()); err != nil || len(items) > 0 {
		t.Errorf("still listed, %v:\n%s", err, names(items))
	}
}

func TestResetKeepsDataIfAsked(t *testing.T) {
	if !onOwnMachine(t) {
		return
	}
	writeFiles(t, "/var/lib/moot/store/1.sst", "/var/lib/moot/volumes/pvc-1/x", "/run/moot/moot.sock", "/var/lib/kubelet/pods/uid/x")
	r := Node{Config: config.Default(), KeepData: true}
	if err := r.Run(t.Context(), func(string) {}); err != nil {
		t.Fatal(err)
	}
	for path, want := range map[string]bool{
		"/var/lib/moot/store/1.sst": true, "/var/lib/moot/volumes/pvc-1/x": true, "/run/moot": false, "/var/lib/kubelet": false,
	} {
		if exists(path) != want {
			t.Errorf("%s exists: %v", path, !want)
		}
	}
}

// The directories belong to someone else, or are shared by a node of an older version that kept no
// record of their contents.
func TestResetKnowsItsDirectories(t *testing.T) {
	if !onOwnMachine(t) {
		return
	}
	mistaken := []string{"/var/home/bin/tool", "/var/home/lock", "/var/home/store/books", "/var/home/volumes/1.mp3"}
	shared := []string{"/var/srv/membership.json", "/var/srv/bin/tool", "/var/srv/photos/1.jpg"}
	writeFiles(t, slices.Concat(mistaken, shared)...)
	for dir, want := range map[string]string{"/var/home": "", "/var/srv": "photos", "srv": "absolute", "": "absolute"} {
		r := Node{Config: config.Default()}
		r.Config.DataDir = dir
		items, err := r.Leftovers(t.Context())
		if len(items) > 0 {
			t.Errorf("%q: listed:\n%s", dir, names(items))
		}
		for _, err := range []error{err, r.Run(t.Context(), func(string) {})} {
			if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
				t.Errorf("%q: %v, want an error about %q", dir, err, want)
			}
		}
	}
	if missing := slices.DeleteFunc(slices.Concat(mistaken, shared), exists); len(missing) > 0 {
		t.Errorf("deleted %q", missing)
	}
}

// Another daemon runs with a --data-dir that reset was not given.
func TestResetSparesAnotherNode(t *testing.T) {
	if !onOwnMachine(t) {
		return
	}
	theirs := []string{"/var/srv/membership.json", "/var/srv/store/1.sst", "/run/moot/moot.sock", "/var/lib/kubelet/pods/uid/x"}
	writeFiles(t, theirs...)
	daemon := exec.CommandContext(t.Context(), "sh", "-c", "exec 9>/var/srv/lock; echo; exec sleep 1000")
	locked, err := daemon.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := daemon.Start(); err != nil {
		t.Fatal(err)
	}
	if _, err := locked.Read(make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
	r := Node{Config: config.Default()}
	if err := r.Run(t.Context(), func(string) {}); err == nil || !strings.Contains(err.Error(), "--data-dir /var/srv") {
		t.Errorf("got %v, want an error that names the other data directory", err)
	}
	if missing := slices.DeleteFunc(theirs, exists); len(missing) > 0 {
		t.Errorf("deleted %q", missing)
	}
}
