package sched

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

// echo is a server that answers each line with the same line, and counts lines.
type echo struct {
	addr  netip.AddrPort
	mu    sync.Mutex
	lines int
}

func startEcho(t *testing.T) *echo {
	t.Helper()
	listener, err := (&net.ListenConfig{}).Listen(t.Context(), "tcp4", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	e := &echo{addr: netip.MustParseAddrPort(listener.Addr().String())}
	var wait sync.WaitGroup
	wait.Go(func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			wait.Go(func() { e.serve(conn) })
		}
	})
	t.Cleanup(func() {
		if err := listener.Close(); err != nil {
			t.Error(err)
		}
		wait.Wait()
	})
	return e
}

func (e *echo) serve(conn net.Conn) {
	defer conn.Close() //nolint:errcheck // the client may have reset it
	for scanner := bufio.NewScanner(conn); scanner.Scan(); {
		e.mu.Lock()
		e.lines++
		e.mu.Unlock()
		if _, err := fmt.Fprintln(conn, scanner.Text()); err != nil {
			return
		}
	}
}

func (e *echo) seen() int {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.lines
}

func mustOpen(t *testing.T, tenure uint64, target netip.AddrPort) *apiProxy {
	t.Helper()
	return mustOpenWith(t, tenure, target, time.Hour)
}

func mustOpenWith(t *testing.T, tenure uint64, target netip.AddrPort, limit time.Duration) *apiProxy {
	t.Helper()
	p, err := newWatchdog(limit)
	if err != nil {
		t.Fatal(err)
	}
	g, err := startProxy(t.Context(), tenure, target, p)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(g.revoke)
	return g
}

func dial(t *testing.T, addr string) net.Conn {
	t.Helper()
	conn, err := (&net.Dialer{}).DialContext(t.Context(), "tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() }) // in most tests the proxy has reset it
	return conn
}

func say(t *testing.T, conn net.Conn, line string) {
	t.Helper()
	if _, err := fmt.Fprintln(conn, line); err != nil {
		t.Fatal(err)
	}
	got, err := bufio.NewReader(conn).ReadString('\n')
	if err != nil || got != line+"\n" {
		t.Fatalf("got %q, %v; want %q", got, err, line)
	}
}

func TestProxyForwards(t *testing.T) {
	server := startEcho(t)
	g := mustOpen(t, 1, server.addr)
	first, second := dial(t, g.listener.Addr().String()), dial(t, g.listener.Addr().String())
	say(t, first, "one")
	say(t, second, "two")
	say(t, first, "three")
	// A half-close is forwarded, and the response still arrives.
	if _, err := fmt.Fprintln(second, "last"); err != nil {
		t.Fatal(err)
	}
	if err := second.(*net.TCPConn).CloseWrite(); err != nil {
		t.Fatal(err)
	}
	if rest, err := io.ReadAll(second); err != nil || string(rest) != "last\n" {
		t.Errorf("got %q, %v after closing one direction", rest, err)
	}
}

func TestRevokedProxyLetsNothingThrough(t *testing.T) {
	server := startEcho(t)
	g := mustOpen(t, 2, server.addr)
	addr := g.listener.Addr().String()
	conns := make([]net.Conn, 20)
	for i := range conns {
		conns[i] = dial(t, addr)
		say(t, conns[i], "before")
	}
	g.revoke()
	seen := server.seen()
	for _, conn := range conns {
		// A writer that resumes after hanging is refused, and so is a new connection.
		_, writeErr := fmt.Fprintln(conn, "after")
		_, readErr := conn.Read(make([]byte, 1))
		if writeErr == nil && readErr == nil {
			t.Error("a connection of the revoked tenure still works")
		}
	}
	if conn, err := (&net.Dialer{}).DialContext(t.Context(), "tcp", addr); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("a new connection after revoking: %v, %v", conn, err)
	}
	if server.seen() != seen {
		t.Errorf("%d lines arrived after revoking", server.seen()-seen)
	}
	// The next tenure's proxy has another address, whatever port it gets.
	if next := mustOpen(t, 3, server.addr); next.listener.Addr().(*net.TCPAddr).IP.Equal(g.listener.Addr().(*net.TCPAddr).IP) {
		t.Error("two tenures share an address")
	}
	g.revoke() // revoking twice has no effect
}

// Data sent after a pause does not get through, even before the watchdog's next tick.
func TestProxyAfterPause(t *testing.T) {
	server := startEcho(t)
	g := mustOpenWith(t, 5, server.addr, time.Minute)
	var away atomic.Int64
	g.watchdog.clock = func() (time.Duration, error) {
		now, err := sinceBoot()
		return now + time.Duration(away.Load()), err
	}
	conns := []net.Conn{dial(t, g.listener.Addr().String()), dial(t, g.listener.Addr().String())}
	for _, conn := range conns {
		say(t, conn, "before")
	}
	away.Store(int64(50 * time.Second))
	say(t, conns[0], "short enough")
	away.Store(int64(70 * time.Second))
	seen := server.seen()
	for _, conn := range conns {
		_, writeErr := fmt.Fprintln(conn, "after")
		if _, err := conn.Read(make([]byte, 1)); writeErr == nil && err == nil {
			t.Error("a connection still works")
		}
	}
	// The proxy stays closed when the process runs normally again.
	away.Store(0)
	conn, err := (&net.Dialer{}).DialContext(t.Context(), "tcp", g.listener.Addr().String())
	if err == nil {
		_, err = conn.Read(make([]byte, 1))
		_ = conn.Close() // reset already
	}
	if err == nil {
		t.Error("a new connection works")
	}
	if server.seen() != seen {
		t.Errorf("%d lines arrived", server.seen()-seen)
	}
}

func TestProxyWithoutServer(t *testing.T) {
	listener, err := (&net.ListenConfig{}).Listen(t.Context(), "tcp4", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	target := netip.MustParseAddrPort(listener.Addr().String())
	if err := listener.Close(); err != nil {
		t.Fatal(err)
	}
	g := mustOpen(t, 4, target)
	if _, err := dial(t, g.listener.Addr().String()).Read(make([]byte, 1)); err == nil {
		t.Error("read data although no server is running")
	}
}

func TestProxyAddr(t *testing.T) {
	tests := map[uint64]string{1: "127.64.0.1", 256: "127.64.1.0", 65536: "127.65.0.0", maxTenure: "127.127.255.255"}
	for tenure, want := range tests {
		if got := proxyAddr(tenure).String(); got != want {
			t.Errorf("tenure %d at %s, want %s", tenure, got, want)
		}
	}
}
