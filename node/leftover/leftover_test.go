package leftover

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func TestMountsBelow(t *testing.T) {
	const mountinfo = `22 1 254:1 / / rw - ext4 /dev/vda1 rw
30 22 0:26 / /var/lib/moot rw shared:1 - ext4 /dev/vdb1 rw
31 30 0:27 / /var/lib/moot/volumes/my\040disk rw shared:1 - xfs /dev/vdc rw
32 31 0:28 / /var/lib/moot/volumes/my\040disk/inner rw - nfs4 server:/export rw
33 22 0:29 / /var/lib/mootish rw - tmpfs tmpfs rw
34 22 0:30 / /var/lib/moot/theirs rw - tmpfs tmpfs rw
`
	var got []string
	for _, m := range mountsBelow(mountinfo, "/var/lib/moot/", func(name string) bool { return name == "volumes" }) {
		got = append(got, m.Path)
	}
	want := []string{"/var/lib/moot/volumes/my disk/inner", "/var/lib/moot/volumes/my disk"}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestSelfBound(t *testing.T) {
	const mountinfo = `22 1 254:1 / / rw - ext4 /dev/vda1 rw
30 22 254:2 /@lib /var/lib rw - btrfs /dev/vda2 rw
31 30 254:2 /@lib/kubelet /var/lib/kubelet rw shared:1 - btrfs /dev/vda2 rw
32 30 254:2 /@lib/other /var/lib/moot rw - btrfs /dev/vda2 rw
33 22 0:29 / /srv rw - tmpfs tmpfs rw
`
	for dir, want := range map[string]bool{"/var/lib/kubelet": true, "/var/lib/moot": false, "/srv": false, "/opt": false} {
		if got := selfBound(mountinfo, dir); got != want {
			t.Errorf("%s is mounted on itself: %v, want %v", dir, got, want)
		}
	}
}

// inOwnMounts runs the rest of a test in a separate mount namespace. It returns false in the
// original test process.
func inOwnMounts(t *testing.T) bool {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	const inside = "MOOT_TEST_MOUNTS"
	if os.Getenv(inside) != "" {
		if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
			t.Fatal(err)
		}
		return true
	}
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$", "-test.v")
	cmd.Env = append(os.Environ(), inside+"=1")
	cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: unix.CLONE_NEWNS}
	out, err := cmd.CombinedOutput()
	if err != nil || !strings.Contains(string(out), "--- PASS: "+t.Name()) {
		t.Errorf("%v\n%s", err, out)
	}
	return false
}

func write(t *testing.T, elem ...string) string {
	t.Helper()
	path := filepath.Join(elem...)
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte("x"), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

// TestNothingIsDeletedThroughMounts covers what users do to a data directory: a disk mounted below
// a volume, a bind mount of their own directory, and a symlink that points outside.
func TestNothingIsDeletedThroughMounts(t *testing.T) {
	if !inOwnMounts(t) {
		return
	}
	top := t.TempDir()
	data, theirs := filepath.Join(top, "data"), filepath.Join(top, "theirs")
	photo, linked := write(t, theirs, "bound", "photo"), write(t, theirs, "linked", "photo")
	ours := write(t, data, "volumes", "pvc-1", "file")
	bound := filepath.Join(data, "volumes", "pvc-1", "disk")
	if err := os.MkdirAll(bound, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink(filepath.Dir(linked), filepath.Join(data, "volumes", "link")); err != nil {
		t.Fatal(err)
	}
	boundFile := write(t, data, "volumes", "pvc-1", "photo")
	for path, source := range map[string]string{bound: filepath.Dir(photo), boundFile: photo} {
		if err := unix.Mount(source, path, "", unix.MS_BIND, ""); err != nil {
			t.Fatal(err)
		}
	}

	if err := RemoveTree(data, All); err == nil || !strings.Contains(err.Error(), bound+":") || !strings.Contains(err.Error(), boundFile+":") {
		t.Errorf("with mounts: %v, want an error that names them", err)
	}
	if exists(ours) || !exists(photo) {
		t.Errorf("our file exists: %v; the file in the mount: %v", exists(ours), exists(photo))
	}
	if err := unmount(t.Context(), data, All); err != nil {
		t.Fatal(err)
	}
	for range 2 { // the second run finds nothing to remove
		if err := RemoveTree(data, All); err != nil {
			t.Error(err)
		}
	}
	if exists(data) || !exists(photo) || !exists(linked) {
		t.Errorf("data directory exists: %v; the mounted file: %v; the linked file: %v", exists(data), exists(photo), exists(linked))
	}
}

// TestOthersFilesInTheDirectory uses a data directory that also contains unrelated files.
func TestOthersFilesInTheDirectory(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "srv")
	theirs, ours := write(t, dir, "photos", "1.jpg"), write(t, dir, "store", "file")
	if err := RemoveTree(dir, func(name string) bool { return name == "store" }); err != nil {
		t.Fatal(err)
	}
	if !exists(theirs) || exists(ours) {
		t.Errorf("their file exists: %v, ours: %v", exists(theirs), exists(ours))
	}
}

func TestDataDirectoryThatIsALinkOrAMount(t *testing.T) {
	if !inOwnMounts(t) {
		return
	}
	top := t.TempDir()
	real := filepath.Join(top, "real")
	write(t, real, "store", "file")
	link := filepath.Join(top, "link")
	if err := os.Symlink(real, link); err != nil {
		t.Fatal(err)
	}
	mounted := filepath.Join(top, "mounted")
	if err := os.Mkdir(mounted, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := unix.Mount("tmpfs", mounted, "tmpfs", 0, ""); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = unix.Unmount(mounted, 0) })
	write(t, mounted, "store", "file")
	for _, dir := range []string{link, mounted} {
		if err := RemoveTree(dir, All); err != nil {
			t.Error(err)
		}
		if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
			t.Errorf("%s: %v, %v left", dir, err, left)
		}
	}
}

// TestWhatWasThereStays puts a profile in the kubelet's directory and another plugin's files next
// to ours. Some of them predate the first start.
func TestWhatWasThereStays(t *testing.T) {
	top := t.TempDir()
	kubelet, logs := filepath.Join(top, "kubelet"), filepath.Join(top, "pods")
	etc, opt := filepath.Join(top, "etc-cni"), filepath.Join(top, "opt-cni")
	profile, bridge := write(t, kubelet, "seccomp", "mine.json"), write(t, opt, "bin", "bridge")
	file := filepath.Join(top, "record")
	dirs := []string{kubelet, logs, etc, filepath.Join(etc, "net.d"), opt, filepath.Join(opt, "bin")}
	was, err := ListDirectories(dirs...)
	if err != nil {
		t.Fatal(err)
	}
	if err := was.Record(file); err != nil {
		t.Fatal(err)
	}
	ours, later := write(t, kubelet, "pods", "uid", "volume"), write(t, kubelet, "config.json")
	log := write(t, logs, "shop_web_1", "0.log")
	conf := write(t, etc, "net.d", "10-moot.conflist")

	list := func(own ...string) []Item {
		before := ReadDirectories(file)
		return slices.Concat(before.Filled(kubelet, func(name string) bool { return name != "config.json" }), before.Filled(logs, All), before.Made(own, dirs[2:]...))
	}
	items := list(conf)
	if len(items) != 3 {
		t.Errorf("%d items, want the two directories and those of the plugin: %v", len(items), items)
	}
	if err := os.Remove(conf); err != nil {
		t.Fatal(err)
	}
	for _, item := range items {
		if err := item.Remove(t.Context()); err != nil {
			t.Errorf("%s: %v", item.Name, err)
		}
	}
	for path, want := range map[string]bool{profile: true, bridge: true, later: true, ours: false, log: false, logs: false, etc: false} {
		if exists(path) != want {
			t.Errorf("%s exists: %v, want %v", path, !want, want)
		}
	}
	if left := list(); len(left) > 0 {
		t.Errorf("still listed: %v", left)
	}
}

// TestEndProcesses kills a process tree in which one process ignores SIGTERM, and leaves other
// processes alone.
func TestEndProcesses(t *testing.T) {
	// The inner shell is not reparented, and sleep is its child, not a direct child of ours.
	cmd := exec.CommandContext(t.Context(), "sh", "-c", `trap "" TERM; sh -c 'sleep 1000 & wait' & echo; wait`)
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	if _, err := stdout.Read(make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
	root, ok := readProcess(cmd.Process.Pid)
	if !ok {
		t.Fatal("the shell is not listed")
	}
	var tree []Process
	for len(tree) < 2 { // until the inner shell has started its child
		all, err := Processes()
		if err != nil {
			t.Fatal(err)
		}
		tree = Descendants(all, []Process{root})
	}
	go func() { _ = cmd.Wait() }() // otherwise it would remain as a zombie
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if err := End(ctx, append(tree, root), 100*time.Millisecond); err != nil {
		t.Error(err)
	}
	for _, p := range append(tree, root) {
		if p.alive() {
			t.Errorf("%q is still running", p.Args)
		}
	}
}

func TestSysctlsAreRestored(t *testing.T) {
	root, file := t.TempDir(), filepath.Join(t.TempDir(), "sysctls.json")
	set := func(path, value string) {
		t.Helper()
		if err := os.WriteFile(write(t, root, path), []byte(value+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	set("kernel/panic", "0")
	set("vm/overcommit_memory", "1")
	set("net/ipv4/ip_forward", "0")
	set("vm/panic_on_oom", "1")
	wanted := map[string]string{
		"kernel/panic": "10", "vm/overcommit_memory": "1", "net/ipv4/ip_forward": "1", "vm/panic_on_oom": "0", "not/there": "1",
	}
	if err := recordSysctls(root, file, wanted); err != nil {
		t.Fatal(err)
	}
	set("kernel/panic", "10")
	set("net/ipv4/ip_forward", "1")
	set("vm/panic_on_oom", "2") // changed by another program
	// The next start finds the values that the node set, and must not mistake them for the original
	// ones.
	if err := recordSysctls(root, file, wanted); err != nil {
		t.Fatal(err)
	}
	items, err := sysctls(root, file, func(string) bool { return false })
	if err != nil || len(items) != 1 {
		t.Fatalf("%v, %v", items, err)
	}
	if want := "kernel settings, back to kernel.panic=0 net.ipv4.ip_forward=0"; items[0].Name != want {
		t.Errorf("%q, want %q", items[0].Name, want)
	}
	if err := items[0].Remove(t.Context()); err != nil {
		t.Fatal(err)
	}
	for path, want := range map[string]string{"kernel/panic": "0", "net/ipv4/ip_forward": "0", "vm/panic_on_oom": "2", "vm/overcommit_memory": "1"} {
		if got, err := readSysctl(root, path); err != nil || got != want {
			t.Errorf("%s is %q, %v; want %q", path, got, err, want)
		}
	}
	if items, err := sysctls(root, file, func(string) bool { return false }); err != nil || len(items) != 0 {
		t.Errorf("afterwards: %v, %v", items, err)
	}
}
