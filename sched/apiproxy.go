package sched

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"sync"
	"time"
)

const (
	maxTenure   = 1<<22 - 1 // the number of loopback addresses that [proxyAddr] has
	dialTimeout = 5 * time.Second
	acceptPause = 50 * time.Millisecond
)

// proxyAddr returns the tenure's loopback address, between 127.64.0.1 and 127.127.255.255. Every tenure
// of a process has a different one, so a client of an old tenure never reaches the proxy of a later
// tenure.
func proxyAddr(tenure uint64) netip.Addr {
	return netip.AddrFrom4([4]byte{127, 64 | byte(tenure>>16), byte(tenure >> 8), byte(tenure)})
}

// apiProxy forwards a tenure's connections to the API server until it is revoked. It does not inspect
// them: they use TLS from end to end.
//
// After a long pause of this process another node may be the leader. The proxy then closes by
// itself, before any request of the resumed goroutines gets through.
type apiProxy struct {
	listener net.Listener
	target   string
	watchdog *watchdog
	wait     sync.WaitGroup

	mu      sync.Mutex
	revoked bool                  // set once; conns stays empty from then on
	conns   map[*net.TCPConn]bool // both ends of each forwarded connection
}

// startProxy listens on the tenure's address and forwards to target until the proxy is revoked or the
// watchdog p detects a pause.
func startProxy(ctx context.Context, tenure uint64, target netip.AddrPort, p *watchdog) (*apiProxy, error) {
	addr := netip.AddrPortFrom(proxyAddr(tenure), 0)
	listener, err := (&net.ListenConfig{}).Listen(ctx, "tcp4", addr.String())
	if err != nil {
		return nil, fmt.Errorf("start API proxy of tenure %d: %w", tenure, err)
	}
	g := &apiProxy{listener: listener, target: target.String(), watchdog: p, conns: map[*net.TCPConn]bool{}}
	g.wait.Go(g.accept)
	return g, nil
}

// url is where clients of the tenure reach the API server.
func (g *apiProxy) url() string { return "https://" + g.listener.Addr().String() }

func (g *apiProxy) accept() {
	for {
		conn, err := g.listener.Accept()
		switch {
		case errors.Is(err, net.ErrClosed):
			return
		case err != nil: // the client gave up or file descriptors ran out; it will retry
			<-time.After(acceptPause)
			continue
		}
		if client := conn.(*net.TCPConn); g.add(client) {
			g.wait.Go(func() { g.forward(client) })
		}
	}
}

// forward joins client with a new connection to the API server.
func (g *apiProxy) forward(client *net.TCPConn) {
	defer g.drop(client)
	conn, err := net.DialTimeout("tcp", g.target, dialTimeout)
	if err != nil {
		return // the client sees its connection closed and tries again
	}
	server := conn.(*net.TCPConn)
	if !g.add(server) {
		return
	}
	defer g.drop(server)
	var back sync.WaitGroup
	back.Go(func() { relay(client, server, server) })
	relay(server, client, watchdogReader{client, g.watchdog})
	back.Wait()
}

// watchdogReader reads from a connection, and fails if the watchdog has detected a pause.
type watchdogReader struct {
	conn     *net.TCPConn
	watchdog *watchdog
}

func (r watchdogReader) Read(p []byte) (int, error) {
	n, err := r.conn.Read(p)
	if !r.watchdog.healthy() {
		return 0, ErrPaused
	}
	return n, err
}

// relay copies data, which reads from the connection from, until either connection closes. It
// forwards the end of the stream, too.
func relay(to, from *net.TCPConn, data io.Reader) {
	if _, err := io.Copy(to, data); err != nil {
		// Nothing in flight survives: also end the other direction.
		reset(to)
		reset(from)
		return
	}
	_ = to.CloseWrite() // an error means that it is closed already
}

// add registers conn. If the proxy is revoked, it resets conn and returns false.
func (g *apiProxy) add(conn *net.TCPConn) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.revoked || !g.watchdog.healthy() {
		reset(conn)
		return false
	}
	g.conns[conn] = true
	return true
}

func (g *apiProxy) drop(conn *net.TCPConn) {
	g.mu.Lock()
	delete(g.conns, conn)
	g.mu.Unlock()
	_ = conn.Close()
}

// revoke resets every connection and refuses new ones forever. When it returns, no request of the
// tenure is on its way to the API server.
func (g *apiProxy) revoke() {
	g.closeAll()
	g.wait.Wait()
}

// closeAll is revoke without waiting for the proxy's goroutines.
func (g *apiProxy) closeAll() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.revoked = true
	_ = g.listener.Close() // closed twice at worst
	for conn := range g.conns {
		reset(conn)
	}
	clear(g.conns)
}

// reset closes conn and discards unsent data.
func reset(conn *net.TCPConn) {
	_ = conn.SetLinger(0) // fails only on a closed connection
	_ = conn.Close()
}
