package announce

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
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
	"k8s.io/apimachinery/pkg/util/wait"
)

// neighbour is a machine on the link of the test's namespace.
type neighbour struct {
	ns     netns.NsHandle
	handle *netlink.Handle
	link   netlink.Link
}

// do runs a function on the neighbour.
func (n *neighbour) do(t *testing.T, f func() error) {
	t.Helper()
	done := make(chan error, 1)
	go func() {
		runtime.LockOSThread() // never unlocked: the thread ends with the goroutine
		done <- errors.Join(netns.Set(n.ns), f())
	}()
	if err := <-done; err != nil {
		t.Fatal(err)
	}
}

// plug creates a link eth0 between the test's namespace and that of a new neighbour.
func plug(t *testing.T) *neighbour {
	t.Helper()
	n := &neighbour{}
	made := make(chan error, 1)
	go func() {
		runtime.LockOSThread()
		var err error
		n.ns, err = netns.New()
		made <- err
	}()
	if err := <-made; err != nil {
		t.Fatal(err)
	}
	var err error
	if n.handle, err = netlink.NewHandleAt(n.ns); err != nil {
		t.Fatal(err)
	}
	here, err := netlink.NewHandle()
	if err != nil {
		t.Fatal(err)
	}
	veth := &netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "eth0"}, PeerName: "eth0", PeerNamespace: netlink.NsFd(n.ns)}
	if err := here.LinkAdd(veth); err != nil {
		t.Fatal(err)
	}
	for i, h := range []*netlink.Handle{here, n.handle} {
		link, err := h.LinkByName("eth0")
		if err != nil {
			t.Fatal(err)
		}
		for _, text := range []string{fmt.Sprintf("192.0.2.%d/24", i+1), fmt.Sprintf("2001:db8::%d/64", i+1)} {
			addr, err := netlink.ParseAddr(text)
			if err != nil {
				t.Fatal(err)
			}
			addr.Flags = unix.IFA_F_NODAD
			if err := h.AddrAdd(link, addr); err != nil {
				t.Fatalf("add %s: %v", text, err)
			}
		}
		if err := h.LinkSetUp(link); err != nil {
			t.Fatal(err)
		}
		n.link = link
	}
	return n
}

// entry returns the neighbour's cache entry for an address.
func (n *neighbour) entry(a netip.Addr) (netlink.Neigh, error) {
	list, err := n.handle.NeighList(n.link.Attrs().Index, 0)
	if err != nil {
		return netlink.Neigh{}, err
	}
	for _, e := range list {
		if ip, _ := netip.AddrFromSlice(e.IP); ip.Unmap() == a {
			return e, nil
		}
	}
	return netlink.Neigh{}, nil
}

// await waits until the neighbour's cache entry has the given MAC address and state.
func (n *neighbour) await(t *testing.T, what string, a netip.Addr, at net.HardwareAddr, states int) {
	t.Helper()
	var last netlink.Neigh
	err := wait.PollUntilContextTimeout(t.Context(), 10*time.Millisecond, 20*time.Second, true, func(context.Context) (bool, error) {
		var err error
		last, err = n.entry(a)
		return last.State&states != 0 && last.HardwareAddr.String() == at.String(), err
	})
	if err != nil {
		t.Fatalf("%s: %s is at %q in state %#x, want %q in %#x: %v", what, a, last.HardwareAddr, last.State, at, states, err)
	}
}

// ask makes the neighbour send a packet to the address.
func (n *neighbour) ask(t *testing.T, a netip.Addr) {
	t.Helper()
	n.do(t, func() error {
		conn, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(netip.AddrPortFrom(a, 9)))
		if err != nil {
			return err
		}
		_, err = conn.Write([]byte("x"))
		return errors.Join(err, conn.Close())
	})
}

// Another machine's kernel resolves the addresses, keeps them, learns when they move, and fails to
// resolve them once they are gone.
func TestNeighboursFindAddresses(t *testing.T) {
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
	n := plug(t)
	addresses := []netip.Addr{netip.MustParseAddr("192.0.2.50"), netip.MustParseAddr("2001:db8::50")}
	l := newLinks(slog.New(slog.DiscardHandler), pool(t, "192.0.2.50,2001:db8::50"))
	open := func(l *links) func() error {
		return func() error { // the interface's own address takes a moment to appear
			return wait.PollUntilContextTimeout(t.Context(), 50*time.Millisecond, 20*time.Second, true, func(context.Context) (bool, error) {
				l.follow([]string{"eth0"})
				return len(l.devices) == 2, nil
			})
		}
	}
	if err := open(l)(); err != nil {
		t.Fatalf("open devices: %v, %v", err, l.logged)
	}
	own, err := net.InterfaceByName("eth0")
	if err != nil {
		t.Fatal(err)
	}
	elsewhere := net.HardwareAddr{2, 0, 0, 0, 0, 1}

	l.answer(addresses)
	for _, a := range addresses {
		n.ask(t, a)
		n.await(t, "first request", a, own.HardwareAddr, netlink.NUD_REACHABLE)

		// Clients periodically verify the entry with a unicast request.
		e, err := n.entry(a)
		if err != nil {
			t.Fatal(err)
		}
		e.State = netlink.NUD_PROBE
		if err := n.handle.NeighSet(&e); err != nil {
			t.Fatal(err)
		}
		n.await(t, "unicast probe", a, own.HardwareAddr, netlink.NUD_REACHABLE)

		e.State, e.HardwareAddr = netlink.NUD_REACHABLE, elsewhere
		if err := n.handle.NeighSet(&e); err != nil {
			t.Fatal(err)
		}
	}
	l.announce(addresses)
	for _, a := range addresses {
		n.await(t, "after the announcement", a, own.HardwareAddr, netlink.NUD_REACHABLE|netlink.NUD_STALE)
	}

	other := newLinks(slog.New(slog.DiscardHandler), pool(t, "192.0.2.50,2001:db8::50"))
	n.do(t, open(other))
	for _, a := range addresses {
		other.announce([]netip.Addr{a})
		for heard, deadline := (netip.Addr{}), time.After(20*time.Second); heard != a; {
			select {
			case heard = <-l.heard: // ARP announces each address twice
			case <-deadline:
				t.Fatalf("did not notice that another machine announces %s", a)
			}
		}
	}
	other.close()

	l.answer(addresses[:1])
	l.close()
	for _, a := range addresses {
		e, err := n.entry(a)
		if err == nil {
			err = n.handle.NeighDel(&e)
		}
		if err != nil {
			t.Fatal(err)
		}
		n.ask(t, a)
		n.await(t, "after removal", a, nil, netlink.NUD_FAILED)
	}
}
