package address

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"runtime"
	"slices"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
)

// namespace is a separate network namespace for the test. Its interface eth0 is up and has no
// address.
type namespace struct {
	t      *testing.T
	handle netns.NsHandle
	eth0   netlink.Link
}

func newNamespace(t *testing.T) *namespace {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	runtime.LockOSThread() // never unlocked: the thread ends with the test, and its namespace with it
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		t.Skipf("no network namespace: %v", err)
	}
	handle, err := netns.Get()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = handle.Close() })
	eth0 := &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: "eth0"}}
	if err := errors.Join(netlink.LinkAdd(eth0), netlink.LinkSetUp(eth0)); err != nil {
		t.Skipf("no bridge: %v", err)
	}
	return &namespace{t: t, handle: handle, eth0: eth0}
}

func (n *namespace) plug(cidr string) error {
	addr, err := netlink.ParseAddr(cidr)
	if err != nil {
		return err
	}
	return netlink.AddrAdd(n.eth0, addr)
}

func (n *namespace) unplug(cidr string) error {
	addr, err := netlink.ParseAddr(cidr)
	if err != nil {
		return err
	}
	return netlink.AddrDel(n.eth0, addr)
}

// impatient returns short delays, just long enough for a change that takes several netlink
// messages.
func impatient() delays {
	return delays{standIn: time.Second, move: time.Second, leave: time.Second}
}

// watch runs a watcher in the namespace. The channel receives its result.
func (n *namespace) watch(ctx context.Context, ip netip.Addr, ready func()) <-chan error {
	done := make(chan error, 1)
	go func() {
		runtime.LockOSThread() // as above
		if err := netns.Set(n.handle); err != nil {
			done <- err
			return
		}
		w := Watcher{IP: ip, Eligible: netip.Addr.IsGlobalUnicast, Log: slog.New(slog.DiscardHandler)}
		done <- w.run(ctx, ready, impatient(), subscribe)
	}()
	return done
}

// has reports whether any interface, including a stand-in, has the address.
func has(t *testing.T, ip netip.Addr) bool {
	t.Helper()
	list, err := netlink.AddrList(nil, netlink.FAMILY_ALL)
	if err != nil {
		t.Fatal(err)
	}
	return slices.ContainsFunc(list, func(a netlink.Addr) bool { return a.IP.Equal(ip.AsSlice()) })
}

func wantChange(t *testing.T, err error, to string) {
	t.Helper()
	if changed, ok := errors.AsType[*ChangedError](err); !ok || changed.To.String() != to {
		t.Errorf("the watcher returned %v, want a change to %s", err, to)
	}
}

func TestStandInHoldsTheAddressUntilAnInterfaceHasIt(t *testing.T) {
	ns := newNamespace(t)
	ip := netip.MustParseAddr("10.9.0.5")
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	links, quit := make(chan netlink.LinkUpdate, 64), make(chan struct{})
	defer close(quit)
	if err := netlink.LinkSubscribe(links, quit); err != nil {
		t.Fatal(err)
	}
	ready := make(chan struct{})
	done := ns.watch(ctx, ip, func() { close(ready) })
	select {
	case <-ready:
	case err := <-done:
		t.Fatalf("the watcher returned %v", err)
	}
	if !has(t, ip) {
		t.Fatal("no interface has the address")
	}
	if err := ns.plug("10.9.0.5/24"); err != nil {
		t.Fatal(err)
	}
	for gone := false; !gone; {
		select {
		case u := <-links:
			gone = u.Header.Type == unix.RTM_DELLINK && u.Attrs().Name == standInLink
		case err := <-done:
			t.Fatalf("the watcher returned %v", err)
		}
	}
	if !has(t, ip) {
		t.Error("the address was removed with the stand-in")
	}
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
}

func TestStandInGivesWayToAnotherAddress(t *testing.T) {
	ns := newNamespace(t)
	ready := make(chan struct{})
	done := ns.watch(t.Context(), netip.MustParseAddr("10.9.0.5"), func() { close(ready) })
	<-ready
	if err := ns.plug("10.9.7.7/24"); err != nil {
		t.Fatal(err)
	}
	route := &netlink.Route{Dst: &net.IPNet{IP: net.IPv4zero, Mask: net.CIDRMask(0, 32)}, Gw: net.IPv4(10, 9, 7, 1)}
	if err := netlink.RouteAdd(route); err != nil {
		t.Fatal(err)
	}
	wantChange(t, <-done, "10.9.7.7")
}

// A DHCP server assigns a different address to a running machine.
func TestAddressIsReplaced(t *testing.T) {
	ns := newNamespace(t)
	if err := ns.plug("10.9.0.5/24"); err != nil {
		t.Fatal(err)
	}
	ready := make(chan struct{})
	done := ns.watch(t.Context(), netip.MustParseAddr("10.9.0.5"), func() { close(ready) })
	<-ready
	if err := errors.Join(ns.unplug("10.9.0.5/24"), ns.plug("10.9.0.77/24")); err != nil {
		t.Fatal(err)
	}
	wantChange(t, <-done, "10.9.0.77")
	if has(t, netip.MustParseAddr("10.9.0.5")) {
		t.Error("a stand-in still has the old address")
	}
}

func TestNoStandInWhereItIsNotNeeded(t *testing.T) {
	ns := newNamespace(t)
	ip := netip.MustParseAddr("10.9.0.5")
	if err := ns.plug("10.9.0.5/24"); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := ns.watch(ctx, ip, cancel)
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	if _, err := netlink.LinkByName(standInLink); err == nil {
		t.Error("unexpected stand-in interface")
	}
}

// The watcher survives the kernel ending its subscription, as happens to slow readers.
func TestWatcherSubscribesAgain(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	watches := make(chan int, 2)
	watch := func(ctx context.Context) (<-chan struct{}, error) {
		changed := make(chan struct{})
		watches <- len(watches)
		if len(watches) == 1 {
			close(changed)
		} else {
			context.AfterFunc(ctx, func() { close(changed) })
		}
		return changed, ctx.Err()
	}
	done := make(chan error, 1)
	go func() {
		w := Watcher{IP: netip.MustParseAddr("127.0.0.1"), Log: slog.New(slog.DiscardHandler)}
		done <- w.run(ctx, func() {}, defaultDelays(), watch)
	}()
	for len(watches) < 2 {
		select {
		case err := <-done:
			t.Fatalf("the watcher returned: %v", err)
		case <-time.After(10 * time.Millisecond):
		}
	}
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
}

// The kernel creates temporary addresses and uses them as source addresses.
func TestTemporaryAddressIsNotChosen(t *testing.T) {
	ns := newNamespace(t)
	for name, value := range map[string]string{"use_tempaddr": "2", "accept_dad": "0"} {
		if err := os.WriteFile("/proc/sys/net/ipv6/conf/eth0/"+name, []byte(value), 0o644); err != nil {
			t.Skipf("no IPv6: %v", err)
		}
	}
	changed, err := subscribe(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	want := netip.MustParseAddr("2001:db8:5::1")
	addr, err := netlink.ParseAddr("2001:db8:5::1/64")
	if err != nil {
		t.Fatal(err)
	}
	addr.Flags = unix.IFA_F_MANAGETEMPADDR
	addr.ValidLft, addr.PreferedLft = 86400, 86400
	if err := netlink.AddrAdd(ns.eth0, addr); err != nil {
		t.Fatal(err)
	}
	route := &netlink.Route{LinkIndex: ns.eth0.Attrs().Index, Dst: &net.IPNet{IP: net.IPv6zero, Mask: net.CIDRMask(0, 128)}}
	if err := netlink.RouteAdd(route); err != nil {
		t.Fatal(err)
	}
	var host Host
	sendsFromTemporary := func() bool {
		if host, err = ReadHost(); err != nil {
			t.Fatal(err)
		}
		return slices.ContainsFunc(host.entries, func(e entry) bool {
			return e.quality == temporary && slices.Contains(host.sources, e.ip)
		})
	}
	for !sendsFromTemporary() { // wait for duplicate address detection
		select {
		case <-changed:
		case <-time.After(5 * time.Second):
			t.Fatalf("the kernel does not use a temporary source address: %+v", host)
		}
	}
	if got, err := host.Choose(true, nil, netip.Addr.IsGlobalUnicast); err != nil || got != want {
		t.Errorf("chose %v, %v, want %s", got, err, want)
	}
}
