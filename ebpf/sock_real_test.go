package ebpf

import (
	"bytes"
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

func TestStandbyServesWhileTheDaemonIsSilent(t *testing.T) {
	cfg, in := inNode(t)
	if !in {
		return
	}
	b := openNode(t, cfg)
	own, other := named(t, "10.42.0.2"), named(t, "10.42.0.3")
	want := map[Frontend]Service{}
	for _, p := range []Protocol{TCP, UDP} {
		standby := frontend("10.43.0.10:53", p)
		standby.Side = Standby
		want[standby] = Service{Backends: []Backend{other}}
		want[frontend("10.43.0.10:53", p)] = Service{Backends: []Backend{own}, Daemon: true}
		want[frontend("10.43.0.11:53", p)] = Service{Backends: []Backend{own}, Daemon: true}
	}
	if err := b.Resync(want); err != nil {
		t.Fatal(err)
	}
	check := func(when string, who Backend) {
		t.Helper()
		for _, network := range []string{"tcp", "udp"} {
			if _, got := connect(t, network, "10.43.0.10:53"); got != who.Addr.Addr().String() {
				t.Errorf("%s, %s: %s answered, want %s", when, network, got, who.Addr.Addr())
			}
			if _, got := connect(t, network, "10.43.0.11:53"); got != "10.42.0.2" {
				t.Errorf("%s, %s without a standby: %s answered, want the daemon", when, network, got)
			}
		}
	}
	beat := func(lasts time.Duration) {
		t.Helper()
		if err := b.Heartbeat(lasts); err != nil {
			t.Fatal(err)
		}
	}
	check("before the first heartbeat", other)
	beat(time.Hour)
	check("after a heartbeat", own)
	beat(time.Nanosecond)
	check("after it has expired", other)
	beat(time.Hour)
	if err := b.Close(); err != nil {
		t.Fatal(err)
	}
	b = openNode(t, cfg)
	check("before the next daemon's first heartbeat", other)
	beat(time.Hour)
	check("after its heartbeat", own)
}

func TestSocketsReachServices(t *testing.T) {
	cfg, in := inNode(t)
	if !in {
		return
	}
	b := openNode(t, cfg)
	four, six := named(t, "10.42.0.2"), named(t, "[fd42::2]")
	want := map[Frontend]Service{}
	for _, p := range []Protocol{TCP, UDP} {
		for _, addr := range []string{"10.43.0.50:80", "0.0.0.0:30080"} {
			want[frontend(addr, p)] = Service{Backends: []Backend{four}}
		}
		for _, addr := range []string{"[fd43::50]:80", "[::]:30080"} {
			want[frontend(addr, p)] = Service{Backends: []Backend{six}}
		}
		want[frontend("10.43.0.51:80", p)] = Service{}
		want[frontend("[fd43::51]:80", p)] = Service{}
		want[frontend("10.43.0.52:80", p)] = Service{Drop: true}
	}
	if err := b.Resync(want); err != nil {
		t.Fatal(err)
	}
	for _, network := range []string{"tcp", "udp"} {
		for addr, who := range map[string]string{
			"10.43.0.50:80": "10.42.0.2", "[fd43::50]:80": "fd42::2",
			"10.0.0.1:30080": "10.42.0.2", "127.0.0.1:30080": "10.42.0.2", "[fd10::1]:30080": "fd42::2",
		} {
			c, got := connect(t, network, addr)
			if got != who {
				t.Errorf("%s %s: %s answered, want %s", network, addr, got, who)
			}
			sc, err := c.(syscall.Conn).SyscallConn()
			if err != nil {
				t.Fatal(err)
			}
			var peer unix.Sockaddr
			if err := sc.Control(func(fd uintptr) { peer, err = unix.Getpeername(int(fd)) }); err != nil {
				t.Fatal(err)
			}
			if err != nil || portOf(peer) != netip.MustParseAddrPort(addr).Port() {
				t.Errorf("%s %s: peer is %+v, %v; want the Service address", network, addr, peer, err)
			}
		}
	}
	for addr, want := range map[string]error{"10.43.0.51:80": unix.ECONNREFUSED, "[fd43::51]:80": unix.ECONNREFUSED, "10.43.0.52:80": unix.ETIMEDOUT} {
		if _, err := net.Dial("tcp", addr); !errors.Is(err, want) {
			t.Errorf("tcp %s: %v, want %v", addr, err, want)
		}
		c, err := net.Dial("udp", addr)
		if err != nil {
			t.Errorf("udp %s: connect fails: %v", addr, err)
			continue
		}
		if _, err := ask(c, "?"); !errors.Is(err, unix.ECONNREFUSED) {
			t.Errorf("udp %s: %v, want datagrams refused", addr, err)
		}
		_ = c.Close()
	}
	unconnected(t, "10.43.0.50:80", "udp4")
	unconnected(t, "10.43.0.50:80", "udp6")
	unconnected(t, "[fd43::50]:80", "udp6")
	mapped(t)
	if err := errors.Join(b.Close(), Remove(cfg)); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(cfg.Pins); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("pins left: %v", err)
	}
}

func portOf(a unix.Sockaddr) uint16 {
	switch a := a.(type) {
	case *unix.SockaddrInet4:
		return uint16(a.Port)
	case *unix.SockaddrInet6:
		return uint16(a.Port)
	}
	return 0
}

// unconnected sends from an unconnected socket.
func unconnected(t *testing.T, addr, network string) {
	t.Helper()
	local := net.UDPAddr{IP: net.IPv6unspecified}
	if network == "udp4" {
		local.IP = net.IPv4zero
	}
	if network == "udp6" && strings.HasPrefix(addr, "10.") {
		network = "udp" // a dual-stack socket
	}
	c, err := net.ListenUDP(network, &local)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = c.Close() }()
	to := netip.MustParseAddrPort(addr)
	if _, err := c.WriteToUDPAddrPort([]byte("?"), to); err != nil {
		t.Fatal(err)
	}
	if err := c.SetReadDeadline(time.Now().Add(20 * time.Second)); err != nil {
		t.Fatal(err)
	}
	_, from, err := c.ReadFromUDPAddrPort(make([]byte, 64))
	if err != nil || netip.AddrPortFrom(from.Addr().Unmap(), from.Port()) != to {
		t.Errorf("%s %s: answer from %s, %v", network, addr, from, err)
	}
}

// mapped connects an IPv6 socket to a Service's IPv4 address.
func mapped(t *testing.T) {
	t.Helper()
	fd, err := unix.Socket(unix.AF_INET6, unix.SOCK_STREAM, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = unix.Close(fd) }()
	to := &unix.SockaddrInet6{Port: 80, Addr: netip.MustParseAddr("10.43.0.50").As16()}
	if err := unix.Connect(fd, to); err != nil {
		t.Fatalf("connect to the mapped address: %v", err)
	}
	peer, err := unix.Getpeername(fd)
	if got, ok := peer.(*unix.SockaddrInet6); err != nil || !ok || got.Addr != to.Addr || got.Port != 80 {
		t.Errorf("peer of a mapped connection: %+v, %v", peer, err)
	}
}

func TestRestartsAndChurnFailNoConnect(t *testing.T) {
	cfg, in := inNode(t)
	if !in {
		return
	}
	b := openNode(t, cfg)
	one, two := named(t, "10.42.0.2"), named(t, "10.42.0.3")
	many := []Backend{one, two} // more than fit inline in the frontend
	for range near {
		many = append(many, named(t, "10.42.0.2"))
	}
	f := frontend("10.43.0.50:80", TCP)
	if err := b.Resync(map[Frontend]Service{f: {Backends: []Backend{one, two}}}); err != nil {
		t.Fatal(err)
	}
	open, _ := connect(t, "tcp", "10.43.0.50:80")
	ctx, cancel := context.WithCancel(t.Context())
	failed := make(chan error, 1)
	made := 0
	go func() {
		defer close(failed)
		for ctx.Err() == nil {
			c, err := net.Dial("tcp", "10.43.0.50:80")
			if err != nil {
				failed <- err
				return
			}
			made++
			_ = c.(*net.TCPConn).SetLinger(0)
			_ = c.Close()
		}
	}()
	for i := range 200 {
		backends := [][]Backend{{one}, many, {two}, {one, two}, many[1:]}[i%5]
		if err := b.Apply(map[Frontend]Service{f: {Backends: backends}}, nil); err != nil {
			t.Fatal(err)
		}
		if i%20 == 0 {
			if err := b.Close(); err != nil {
				t.Fatal(err)
			}
			b = openNode(t, cfg)
		}
	}
	cancel()
	for err := range failed {
		t.Errorf("a connect failed: %v", err)
	}
	t.Logf("%d connects, none failed", made)
	if err := open.SetDeadline(time.Now().Add(20 * time.Second)); err != nil {
		t.Fatal(err)
	}
	if _, err := open.Write([]byte("x")); err != nil {
		t.Errorf("the open connection: %v", err)
	}
	if n := count(t, b, "moot_slots"); n != len(many)-1 { // the slots of the last backend set that was applied
		t.Errorf("%d slots left", n)
	}
	if err := b.Resync(nil); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"moot_slots", "moot_services", "moot_members", "moot_sources"} {
		if n := count(t, b, name); n != 0 {
			t.Errorf("%s: %d entries left", name, n)
		}
	}
	if err := errors.Join(b.Close(), Remove(cfg)); err != nil {
		t.Fatal(err)
	}
}

func count(t *testing.T, b *Balancer, name string) (n int) {
	t.Helper()
	var key any
	for {
		next, err := b.coll.Maps[name].NextKeyBytes(key)
		if err != nil {
			t.Fatal(err)
		}
		if next == nil {
			return n
		}
		key = bytes.Clone(next)
		n++
	}
}

func TestAffinityOfSockets(t *testing.T) {
	cfg, in := inNode(t)
	if !in {
		return
	}
	b := openNode(t, cfg)
	one, two := named(t, "10.42.0.2"), named(t, "10.42.0.3")
	f := frontend("10.43.0.50:80", TCP)
	set := func(backends ...Backend) {
		if err := b.Apply(map[Frontend]Service{f: {Backends: backends, Affinity: time.Minute}}, nil); err != nil {
			t.Fatal(err)
		}
	}
	set(one, two)
	_, first := connect(t, "tcp", "10.43.0.50:80")
	for range 30 {
		if _, got := connect(t, "tcp", "10.43.0.50:80"); got != first {
			t.Fatalf("the backend changed from %s to %s despite affinity", first, got)
		}
	}
	other := two
	if first == two.Addr.Addr().String() {
		other = one
	}
	set(other)
	if _, got := connect(t, "tcp", "10.43.0.50:80"); got == first {
		t.Errorf("connected to a removed backend")
	}
	// After the affinity expires, each connect is random. The chance of always getting the same
	// backend is one in 2^40.
	set(one, two)
	for _, free := range []bool{true, false} {
		got := map[string]int{}
		for range 40 {
			m := b.coll.Maps["moot_affinity"]
			var key affinityKey
			var last affinity
			if err := m.NextKey(nil, &key); err != nil {
				t.Fatal(err)
			}
			if err := m.Lookup(key, &last); err != nil {
				t.Fatal(err)
			}
			last.Seen = 0
			if !free {
				last.Seen = monotonic(t) + uint64(time.Minute) // as if written by another CPU's clock
			}
			if err := m.Put(key, last); err != nil {
				t.Fatal(err)
			}
			_, who := connect(t, "tcp", "10.43.0.50:80")
			got[who]++
		}
		if (len(got) == 2) != free {
			t.Errorf("wrong backends for one client (affinity expired: %t): %v", free, got)
		}
	}
	if err := errors.Join(b.Close(), Remove(cfg)); err != nil {
		t.Fatal(err)
	}
}

// TestLayouts checks that each map's key and value sizes are the same in Go and in the programs.
func TestLayouts(t *testing.T) {
	spec, err := loadSock()
	if err != nil {
		t.Fatal(err)
	}
	for name, size := range map[string][2]uintptr{
		"moot_services": {sizeOf[frontendKey](), sizeOf[frontendValue]()},
		"moot_slots":    {sizeOf[slotKey](), sizeOf[backend]()},
		"moot_tables":   {sizeOf[slotKey](), sizeOf[table]()},
		"moot_members":  {sizeOf[memberKey](), 1},
		"moot_affinity": {sizeOf[affinityKey](), sizeOf[affinity]()},
		"moot_origins":  {sizeOf[originKey](), sizeOf[origin]()},
		"moot_asked":    {sizeOf[originKey](), sizeOf[originKey]()},
		"moot_sources":  {sizeOf[sourceKey](), 1},
	} {
		m := spec.Maps[name]
		if uintptr(m.KeySize) != size[0] || uintptr(m.ValueSize) != size[1] {
			t.Errorf("%s: key and value have %d and %d bytes in the programs, %v in Go", name, m.KeySize, m.ValueSize, size)
		}
	}
}

func sizeOf[T any]() uintptr {
	var v T
	return unsafe.Sizeof(v)
}
