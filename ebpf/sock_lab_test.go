package ebpf

import (
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// inNode runs the calling test again in a child process with a new network namespace, mount
// namespace and cgroup. In the child it returns a balancer's configuration; in the parent it
// returns false.
func inNode(t *testing.T) (Config, bool) {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	const inside = "MOOT_TEST_CGROUP"
	if os.Getenv(inside) == "" {
		root := "/sys/fs/cgroup/unified"
		if _, err := os.Stat(root); err != nil {
			root = "/sys/fs/cgroup"
		}
		if _, err := os.Stat(filepath.Join(root, "cgroup.procs")); err != nil {
			t.Skipf("no cgroup v2: %v", err)
		}
		group, err := os.MkdirTemp(root, "moot-test-") //nolint:usetesting // a cgroup, not a plain directory
		if err != nil {
			t.Skipf("create cgroup: %v", err)
		}
		dir, err := os.Open(group)
		if err != nil {
			t.Fatal(err)
		}
		cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$", "-test.v")
		cmd.Env = append(os.Environ(), inside+"="+group)
		cmd.SysProcAttr = &syscall.SysProcAttr{
			Cloneflags: syscall.CLONE_NEWNET | syscall.CLONE_NEWNS, UseCgroupFD: true, CgroupFD: int(dir.Fd()),
		}
		out, err := cmd.CombinedOutput()
		_ = dir.Close()
		if err := os.Remove(group); err != nil {
			t.Errorf("remove cgroup: %v", err)
		}
		if err != nil || !strings.Contains(string(out), "--- PASS") {
			t.Fatalf("in the namespace: %v\n%s", err, out)
		}
		t.Logf("%s", out)
		return Config{}, false
	}
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		t.Fatal(err)
	}
	lo, err := netlink.LinkByName("lo")
	if err != nil {
		t.Fatal(err)
	}
	for _, own := range []string{"10.0.0.1/32", "fd10::1/128", "10.42.0.2/32", "10.42.0.3/32", "fd42::2/128", "fd42::3/128"} {
		addr, err := netlink.ParseAddr(own)
		if err != nil {
			t.Fatal(err)
		}
		addr.Flags = unix.IFA_F_NODAD
		if err := netlink.AddrAdd(lo, addr); err != nil {
			t.Fatal(err)
		}
	}
	if err := netlink.LinkSetUp(lo); err != nil {
		t.Fatal(err)
	}
	own := []netip.Addr{netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("fd10::1")}
	return Config{Cgroup: os.Getenv(inside), Pins: newPins(t).pins, Addresses: own, Log: discard()}, true
}

func openNode(t *testing.T, cfg Config) *Balancer {
	t.Helper()
	b, err := Open(cfg)
	if err != nil {
		t.Fatalf("open: %+v", err)
	}
	if err := b.SetAddresses([]netip.Addr{netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("fd10::1")}); err != nil {
		t.Fatal(err)
	}
	return b
}

// named starts a server that answers each TCP connection and UDP packet with its own address.
func named(t *testing.T, addr string) Backend {
	t.Helper()
	l, err := net.Listen("tcp", addr+":0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
	at := l.Addr().(*net.TCPAddr).AddrPort()
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			_, _ = c.Write([]byte(at.Addr().String()))
			go func() { _, _ = c.Read(make([]byte, 1)); _ = c.Close() }()
		}
	}()
	u, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(at))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = u.Close() })
	go func() {
		buf := make([]byte, 64)
		for {
			_, from, err := u.ReadFromUDPAddrPort(buf)
			if err != nil {
				return
			}
			_, _ = u.WriteToUDPAddrPort([]byte(at.Addr().String()), from)
		}
	}()
	return Backend{Addr: at, Local: true}
}

func frontend(addr string, p Protocol) Frontend {
	return Frontend{Addr: netip.MustParseAddrPort(addr), Protocol: p}
}

func connect(t *testing.T, network, addr string) (net.Conn, string) {
	t.Helper()
	c, err := net.DialTimeout(network, addr, 20*time.Second)
	if err != nil {
		t.Fatalf("connect: %v", err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return c, said(t, network, c)
}

func said(t *testing.T, network string, c net.Conn) string {
	t.Helper()
	if err := c.SetDeadline(time.Now().Add(20 * time.Second)); err != nil {
		t.Fatal(err)
	}
	if strings.HasPrefix(network, "udp") {
		if _, err := c.Write([]byte("?")); err != nil {
			t.Fatal(err)
		}
	}
	buf := make([]byte, 64)
	n, err := c.Read(buf)
	if err != nil {
		t.Fatalf("read: %v", err)
	}
	return string(buf[:n])
}
