package ebpf

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"path/filepath"
	"testing"
	"time"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"
)

// moot_origins holds entries only for open sockets.
func TestClosedSocketsLeaveNoOrigin(t *testing.T) {
	cfg, in := inNode(t)
	if !in {
		return
	}
	b := openNode(t, cfg)
	four, six := named(t, "10.42.0.2"), named(t, "[fd42::2]")
	want := map[Frontend]Service{}
	for _, p := range []Protocol{TCP, UDP} {
		want[frontend("10.43.0.50:80", p)] = Service{Backends: []Backend{four}}
		want[frontend("[fd43::50]:80", p)] = Service{Backends: []Backend{six}}
	}
	if err := b.Resync(want); err != nil {
		t.Fatal(err)
	}
	mapped(t) // closes its socket
	var open []net.Conn
	for _, network := range []string{"tcp", "udp"} {
		for _, addr := range []string{"10.43.0.50:80", "[fd43::50]:80"} {
			c, _ := connect(t, network, addr)
			open = append(open, c)
		}
	}
	direct, _ := connect(t, "tcp", four.Addr.String())
	for left := len(open); ; left-- {
		if n := count(t, b, "moot_origins"); n != left {
			t.Errorf("got %d entries in moot_origins for %d sockets", n, left)
		}
		if left == 0 {
			break
		}
		if err := open[left-1].Close(); err != nil {
			t.Fatal(err)
		}
	}
	if err := errors.Join(direct.Close(), b.Close(), Remove(cfg)); err != nil {
		t.Fatal(err)
	}
}

// A closed socket leaves no map entries, however it was used.
func TestClosedSocketsLeaveNothing(t *testing.T) {
	cfg, in := inNode(t)
	if !in {
		return
	}
	b := openNode(t, cfg)
	four, six := named(t, "10.42.0.2"), named(t, "[fd42::2]")
	deaf := Backend{Addr: netip.MustParseAddrPort("10.42.0.3:9"), Local: true}
	deaf6 := Backend{Addr: netip.MustParseAddrPort("[fd42::2]:9"), Local: true}
	want := map[Frontend]Service{
		frontend("10.43.0.50:80", TCP): {Backends: []Backend{four}}, frontend("[fd43::50]:80", TCP): {Backends: []Backend{six}},
		frontend("10.43.0.51:80", TCP): {Backends: []Backend{deaf}}, frontend("[fd43::51]:80", TCP): {Backends: []Backend{deaf6}},
	}
	for i := range 40 { // each Service has a different backend
		to := deaf
		to.Addr = netip.AddrPortFrom(to.Addr.Addr(), uint16(1000+i))
		want[frontend(fmt.Sprintf("10.43.1.%d:53", i), UDP)] = Service{Backends: []Backend{to}}
		to.Addr = netip.AddrPortFrom(deaf6.Addr.Addr(), uint16(1000+i))
		want[frontend(fmt.Sprintf("[fd43::1:%d]:53", i), UDP)] = Service{Backends: []Backend{to}}
	}
	if err := b.Resync(want); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		name     string
		kind     int
		connects bool
		refused  bool
		to4, to6 []string
	}{
		{"TCP", unix.SOCK_STREAM, true, false, []string{"10.43.0.50:80"}, []string{"[fd43::50]:80"}},
		{"TCP, refused twice", unix.SOCK_STREAM, true, true, []string{"10.43.0.51:80", "10.43.0.51:80"}, []string{"[fd43::51]:80", "[fd43::51]:80"}},
		{"datagrams to one Service", unix.SOCK_DGRAM, false, false, []string{"10.43.1.1:53"}, []string{"[fd43::1:1]:53"}},
		{"datagrams to many Services", unix.SOCK_DGRAM, false, false, many("10.43.1.%d:53", 40), many("[fd43::1:%d]:53", 40)},
		{"datagrams, connected to one after the other", unix.SOCK_DGRAM, true, false, many("10.43.1.%d:53", 3), many("[fd43::1:%d]:53", 3)},
	} {
		for family, to := range map[int][]string{unix.AF_INET: c.to4, unix.AF_INET6: c.to6} {
			fd, err := unix.Socket(family, c.kind, 0)
			if err != nil {
				t.Fatal(err)
			}
			for _, at := range to {
				sa := sockaddr(netip.MustParseAddrPort(at))
				if c.connects {
					err = unix.Connect(fd, sa)
				} else {
					err = unix.Sendto(fd, []byte("?"), 0, sa)
				}
				if errors.Is(err, unix.ECONNREFUSED) != c.refused || err != nil && !c.refused {
					t.Fatalf("%s: to %s: %v", c.name, at, err)
				}
			}
			if n := count(t, b, "moot_origins"); n == 0 {
				t.Errorf("%s: no reverse mapping while the socket is open", c.name)
			}
			if err := unix.Close(fd); err != nil {
				t.Fatal(err)
			}
			for _, name := range []string{"moot_origins", "moot_asked"} {
				if n := count(t, b, name); n != 0 {
					t.Errorf("%s: %d entries of a closed socket left in %s", c.name, n, name)
				}
			}
		}
	}
	if err := errors.Join(b.Close(), Remove(cfg)); err != nil {
		t.Fatal(err)
	}
}

func many(format string, n int) (out []string) {
	for i := range n {
		out = append(out, fmt.Sprintf(format, i))
	}
	return out
}

func sockaddr(at netip.AddrPort) unix.Sockaddr {
	if at.Addr().Is4() {
		return &unix.SockaddrInet4{Port: int(at.Port()), Addr: at.Addr().As4()}
	}
	return &unix.SockaddrInet6{Port: int(at.Port()), Addr: at.Addr().As16()}
}

// A resolver like musl's sends each query from a new, unconnected socket. However many there were,
// connections to a dead backend can still be found and ended.
func TestResolversDoNotPushOutConnections(t *testing.T) {
	cfg, in := inNode(t)
	if !in {
		return
	}
	spec, err := loadSock()
	if err != nil {
		t.Fatal(err)
	}
	small := spec.Maps["moot_origins"]
	small.MaxEntries = 2048 // a small map fills sooner
	m, err := ebpf.NewMap(small)
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(m.Pin(filepath.Join(cfg.Pins, "moot_origins")), m.Close()); err != nil {
		t.Fatal(err)
	}
	b := openNode(t, cfg)
	web, dns := named(t, "10.42.0.2"), named(t, "10.42.0.3")
	if err := b.Resync(map[Frontend]Service{
		frontend("10.43.0.50:80", TCP): {Backends: []Backend{web}},
		frontend("10.43.0.10:53", UDP): {Backends: []Backend{dns}},
	}); err != nil {
		t.Fatal(err)
	}
	const open = 100
	for range open {
		connect(t, "tcp", "10.43.0.50:80")
	}
	for range 2 * small.MaxEntries {
		fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM, 0)
		if err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(unix.Sendto(fd, []byte("?"), 0, sockaddr(netip.MustParseAddrPort("10.43.0.10:53"))), unix.Close(fd)); err != nil {
			t.Fatal(err)
		}
	}
	if n, err := b.Disconnect(t.Context(), []Target{{Addr: web.Addr, Protocol: TCP}}); n != open || err != nil {
		t.Errorf("%d connections ended, %v; %d were open", n, err, open)
	}
	if err := errors.Join(b.Close(), Remove(cfg)); err != nil {
		t.Fatal(err)
	}
}

// Datagrams from one unconnected socket go to one backend, like one flow with kube-proxy. Different
// sockets are spread over the backends.
func TestDatagramsOfOneSocketStayTogether(t *testing.T) {
	cfg, in := inNode(t)
	if !in {
		return
	}
	b := openNode(t, cfg)
	backends := []Backend{named(t, "10.42.0.2"), named(t, "10.42.0.3")}
	if err := b.Resync(map[Frontend]Service{frontend("10.43.0.50:80", UDP): {Backends: backends}}); err != nil {
		t.Fatal(err)
	}
	to := net.UDPAddrFromAddrPort(netip.MustParseAddrPort("10.43.0.50:80"))
	took := map[string]int{}
	for range 40 {
		c, err := net.ListenPacket("udp4", ":0")
		if err != nil {
			t.Fatal(err)
		}
		first := ""
		for range 20 {
			if _, err := c.WriteTo([]byte("?"), to); err != nil {
				t.Fatal(err)
			}
			if err := c.SetDeadline(time.Now().Add(20 * time.Second)); err != nil {
				t.Fatal(err)
			}
			buf := make([]byte, 64)
			n, from, err := c.ReadFrom(buf)
			if err != nil || from.String() != to.String() {
				t.Fatalf("answer from %v: %v", from, err)
			}
			if first == "" {
				first = string(buf[:n])
			}
			if got := string(buf[:n]); got != first {
				t.Fatalf("%s answered, then %s", first, got)
			}
		}
		took[first]++
		if err := c.Close(); err != nil {
			t.Fatal(err)
		}
	}
	if len(took) != 2 {
		t.Errorf("40 sockets went to %v, want both backends", took)
	}
	if err := errors.Join(b.Close(), Remove(cfg)); err != nil {
		t.Fatal(err)
	}
}
