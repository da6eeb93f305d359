package ebpf

import (
	"errors"
	"net"
	"net/netip"
	"os"
	"runtime"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// statsd is a client that connects once and ignores errors.
type statsd struct {
	t      *testing.T
	name   string
	fd     int
	family int
	to     netip.AddrPort
}

func newStatsd(t *testing.T, name string, family int, to string) *statsd {
	t.Helper()
	c, err := openStatsd(name, family, to)
	if err != nil {
		t.Fatalf("%s: %v", name, err)
	}
	c.t = t
	return c
}

func openStatsd(name string, family int, to string) (*statsd, error) {
	fd, err := unix.Socket(family, unix.SOCK_DGRAM, 0)
	if err != nil {
		return nil, err
	}
	c := &statsd{name: name, fd: fd, family: family, to: netip.MustParseAddrPort(to)}
	return c, errors.Join(unix.Connect(fd, c.sockaddr()), unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &unix.Timeval{Sec: 5}))
}

func (c *statsd) sockaddr() unix.Sockaddr {
	if c.family == unix.AF_INET6 {
		return &unix.SockaddrInet6{Port: int(c.to.Port()), Addr: c.to.Addr().As16()}
	}
	return sockaddr(c.to)
}

// reaches returns who receives the client's datagrams, or "".
func (c *statsd) reaches() string {
	c.t.Helper()
	for range 3 {
		_, _ = unix.Write(c.fd, []byte("?"))
		buf := make([]byte, 64)
		n, err := unix.Read(c.fd, buf)
		if err == nil {
			return string(buf[:n])
		}
		if errors.Is(err, unix.ECONNREFUSED) {
			return ""
		}
	}
	return ""
}

func (c *statsd) want(who string) {
	c.t.Helper()
	if got := c.reaches(); got != who {
		c.t.Errorf("%s: its datagrams reach %q, want %q", c.name, got, who)
	}
	peer, err := unix.Getpeername(c.fd)
	if err != nil || !samePeer(peer, c.sockaddr()) {
		c.t.Errorf("%s: connected to %+v, %v; want %s", c.name, peer, err, c.to)
	}
}

// Clients that connect only once keep working when the pod behind their Service is replaced.
func TestConnectedDatagramSocketsFollowTheirService(t *testing.T) {
	cfg, in := inNode(t)
	if !in {
		return
	}
	podNamespaces(t)
	b := openNode(t, cfg)
	old4, new4, old6, new6 := named(t, "10.42.0.2"), named(t, "10.42.0.3"), named(t, "[fd42::2]"), named(t, "[fd42::3]")
	setBackends := func(four, six []Backend) {
		t.Helper()
		set := map[Frontend]Service{}
		for _, addr := range []string{"10.43.0.50:8125", "0.0.0.0:30125"} {
			set[frontend(addr, UDP)] = Service{Backends: four}
		}
		for _, addr := range []string{"[fd43::50]:8125", "[::]:30125"} {
			set[frontend(addr, UDP)] = Service{Backends: six}
		}
		if err := b.Apply(set, nil); err != nil {
			t.Fatal(err)
		}
	}
	disconnect := func(gone ...Backend) {
		t.Helper()
		var targets []Target
		for _, g := range gone {
			targets = append(targets, Target{Addr: g.Addr, Protocol: UDP})
		}
		if n, err := b.Disconnect(t.Context(), targets); n != 0 || err != nil {
			t.Errorf("%d sockets were destroyed, %v", n, err)
		}
	}
	setBackends([]Backend{old4}, []Backend{old6})
	four := []*statsd{
		newStatsd(t, "IPv4", unix.AF_INET, "10.43.0.50:8125"), newStatsd(t, "a mapped address", unix.AF_INET6, "10.43.0.50:8125"),
		newStatsd(t, "NodePort", unix.AF_INET, "10.0.0.1:30125"), newStatsd(t, "NodePort on loopback", unix.AF_INET, "127.0.0.1:30125"),
		inPod(t, "a pod", "10.42.0.8", "10.43.0.50:8125"),
	}
	six := []*statsd{newStatsd(t, "IPv6", unix.AF_INET6, "[fd43::50]:8125"), newStatsd(t, "IPv6 NodePort", unix.AF_INET6, "[fd10::1]:30125")}
	direct := newStatsd(t, "the backend's own address", unix.AF_INET, old4.Addr.String())
	check := func(who4, who6 string) {
		t.Helper()
		for _, c := range four {
			c.want(who4)
		}
		for _, c := range six {
			c.want(who6)
		}
		direct.want("10.42.0.2")
	}
	check("10.42.0.2", "fd42::2")

	// The new pod starts before the old one is removed.
	setBackends([]Backend{new4}, []Backend{new6})
	disconnect(old4, old6)
	check("10.42.0.3", "fd42::3")

	// The old pod is removed first, and its replacement takes a while.
	setBackends(nil, nil)
	disconnect(new4, new6)
	disconnect()
	check("", "")
	// A client connects while there is no backend.
	four = append(four, newStatsd(t, "while nobody served", unix.AF_INET, "10.43.0.50:8125"), inPod(t, "a pod, while nobody served", "10.42.0.9", "10.43.0.50:8125"))
	six = append(six, newStatsd(t, "IPv6, while nobody served", unix.AF_INET6, "[fd43::50]:8125"))
	check("", "")
	setBackends([]Backend{old4}, []Backend{old6})
	disconnect()
	check("10.42.0.2", "fd42::2")

	// A daemon that starts while there is no backend leaves the sockets waiting.
	setBackends(nil, nil)
	disconnect(old4, old6)
	if err := b.Close(); err != nil {
		t.Fatal(err)
	}
	b = openNode(t, cfg)
	waiting, err := b.ConnectedUDPBackends()
	if err != nil {
		t.Fatal(err)
	}
	if n, err := b.Disconnect(t.Context(), waiting); n != 0 || err != nil {
		t.Errorf("%d waiting sockets were destroyed, %v", n, err)
	}
	check("", "")
	setBackends([]Backend{old4}, []Backend{old6})
	disconnect()
	check("10.42.0.2", "fd42::2")

	// The pod is replaced while no daemon is running.
	setBackends([]Backend{new4}, []Backend{new6})
	if err := b.Close(); err != nil {
		t.Fatal(err)
	}
	b = openNode(t, cfg)
	inUse, err := b.ConnectedUDPBackends()
	if err != nil || len(inUse) != 2 {
		t.Fatalf("sockets are connected to %v, %v; want two backends", inUse, err)
	}
	if _, err := b.Disconnect(t.Context(), inUse); err != nil {
		t.Error(err)
	}
	check("10.42.0.3", "fd42::3")

	// The sockets of a deleted Service are destroyed.
	if err := b.Resync(nil); err != nil {
		t.Fatal(err)
	}
	if n, err := b.Disconnect(t.Context(), []Target{{Addr: new4.Addr, Protocol: UDP}}); n != len(four) || err != nil {
		t.Errorf("%d sockets of a deleted Service were destroyed, %v; want %d", n, err, len(four))
	}
	if err := errors.Join(b.Close(), Remove(cfg)); err != nil {
		t.Fatal(err)
	}
}

// inPod returns a client in a separate network namespace, with this address and routes to the node
// and the backends.
func inPod(t *testing.T, name, ip, to string) *statsd {
	t.Helper()
	type made struct {
		c   *statsd
		err error
	}
	pod, wired := make(chan made), make(chan error)
	node, err := os.Open("/proc/thread-self/ns/net")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = node.Close() })
	go func() {
		runtime.LockOSThread() // the thread ends with the goroutine
		pod <- func() made {
			if err := newPodNamespace(ip); err != nil {
				return made{nil, err}
			}
			link := &netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "eth0"}, PeerName: "pod" + ip, PeerNamespace: netlink.NsFd(node.Fd())}
			addr, err := netlink.ParseAddr(ip + "/32")
			if err != nil {
				return made{nil, err}
			}
			if err := errors.Join(netlink.LinkAdd(link), netlink.AddrAdd(link, addr), netlink.LinkSetUp(link)); err != nil {
				return made{nil, err}
			}
			wired <- nil
			if err := <-wired; err != nil {
				return made{nil, err}
			}
			if err := netlink.RouteAdd(&netlink.Route{LinkIndex: link.Attrs().Index, Scope: netlink.SCOPE_LINK, Dst: &net.IPNet{IP: net.IPv4(10, 0, 0, 0), Mask: net.CIDRMask(8, 32)}}); err != nil {
				return made{nil, err}
			}
			c, err := openStatsd(name, unix.AF_INET, to)
			return made{c, err}
		}()
	}()
	select {
	case m := <-pod:
		t.Fatal(m.err)
	case err := <-wired:
		if err != nil {
			t.Fatal(err)
		}
	}
	link, err := netlink.LinkByName("pod" + ip)
	if err == nil {
		err = errors.Join(netlink.LinkSetUp(link), netlink.RouteAdd(&netlink.Route{
			LinkIndex: link.Attrs().Index, Scope: netlink.SCOPE_LINK, Dst: netlink.NewIPNet(net.ParseIP(ip)),
		}))
	}
	wired <- err
	m := <-pod
	if m.err != nil {
		t.Fatal(m.err)
	}
	m.c.t = t
	return m.c
}
