package balance

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// Uplinks exclude the veths of pods, the overlay, and interfaces without an address.
func TestReadHost(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	done := make(chan error, 1)
	go func() {
		runtime.LockOSThread() // never unlocked: the namespace ends with the thread
		done <- func() error {
			if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
				return err
			}
			for _, d := range []struct{ name, peer, addr string }{
				{"eth0", "eth0p", "192.0.2.1/24"}, {"pod1", "pod1p", "10.42.0.1/32"},
				{"br0", "", "198.51.100.1/24"}, {"slave0", "slave0p", ""}, {"moot-vxlan", "moot-vxlanp", "10.42.0.1/32"},
			} {
				var link netlink.Link = &netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: d.name}, PeerName: d.peer}
				if d.peer == "" {
					link = &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: d.name}}
				}
				if err := netlink.LinkAdd(link); err != nil {
					return fmt.Errorf("add %s: %w", d.name, err)
				}
				if err := addAddr(link, d.addr); err != nil {
					return err
				}
			}
			vpn := &netlink.Tuntap{LinkAttrs: netlink.LinkAttrs{Name: "vpn"}, Mode: netlink.TUNTAP_MODE_TUN}
			if err := errors.Join(netlink.LinkAdd(vpn), addAddr(vpn, "203.0.113.1/24")); err != nil {
				return err
			}
			lo, err := netlink.LinkByName("lo")
			if err != nil {
				return err
			}
			if err := addAddr(lo, "10.42.0.1/32"); err != nil {
				return err
			}
			h, err := readHost([]string{"moot-vxlan", "absent"})
			if err != nil {
				return err
			}
			const want = "{[10.42.0.1 192.0.2.1 198.51.100.1 203.0.113.1] [br0 eth0 vpn] [moot-vxlan] []}"
			if got := fmt.Sprintf("{%v %v %v %v}", h.own, h.uplinks, h.overlay, h.unserved); got != want {
				return fmt.Errorf("read %s, want %s", got, want)
			}
			return nil
		}()
	}()
	if err := <-done; err != nil {
		t.Fatal(err)
	}
}

// attached records the MAC address of the interface that the programs were last attached to.
type attached struct {
	name string
	to   chan string
}

func (attached) SetAddresses([]netip.Addr) error { return nil }

func (a attached) SetDevices(uplinks, _ []string) error {
	if !slices.Contains(uplinks, a.name) {
		return nil
	}
	l, err := netlink.LinkByName(a.name)
	if err != nil {
		return err
	}
	a.to <- l.Attrs().HardwareAddr.String()
	return nil
}

// A recreated bridge, VPN or adapter has the same name and maybe the same index, but no programs.
func TestRecreatedInterfacesAreServed(t *testing.T) {
	const inside = "MOOT_TEST_IN_NAMESPACE"
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	if os.Getenv(inside) == "" { // all threads must be in the namespace
		cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$", "-test.v")
		cmd.Env = append(os.Environ(), inside+"=1")
		cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET}
		if out, err := cmd.CombinedOutput(); err != nil || !strings.Contains(string(out), "--- PASS") {
			t.Fatalf("in the namespace: %v\n%s", err, out)
		}
		return
	}
	ctx, cancel := context.WithCancel(t.Context())
	k, ended := attached{"br0", make(chan string)}, make(chan error, 1)
	go func() { ended <- watchHost(ctx, k, nil, slog.New(slog.DiscardHandler), func() {}) }()
	for i, index := range []int{70, 70, 71} {
		bridge := &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{
			Name: k.name, Index: index, HardwareAddr: net.HardwareAddr{2, 0, 0, 0, 0, byte(i)},
		}}
		if i > 0 {
			if err := netlink.LinkDel(&netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: k.name}}); err != nil {
				t.Fatal(err)
			}
		}
		if err := errors.Join(netlink.LinkAdd(bridge), addAddr(bridge, "198.51.100.1/24")); err != nil {
			t.Fatal(err)
		}
		for deadline := time.After(20 * time.Second); ; {
			select {
			case to := <-k.to:
				if to != bridge.HardwareAddr.String() {
					continue // the previous interface
				}
			case <-deadline:
				t.Fatalf("interface %d with this name (index %d) is not served", i+1, index)
			}
			break
		}
	}
	cancel()
	for {
		select {
		case <-k.to:
		case err := <-ended:
			if err != nil {
				t.Fatal(err)
			}
			return
		}
	}
}

func addAddr(l netlink.Link, text string) error {
	if text == "" {
		return nil
	}
	addr, err := netlink.ParseAddr(text)
	if err != nil {
		return err
	}
	return netlink.AddrAdd(l, addr)
}
