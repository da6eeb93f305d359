package ports

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	corev1 "k8s.io/api/core/v1"

	"github.com/mootkube/moot/sched/loadbalancer"
)

// listen opens a port as servers do: with SO_REUSEADDR, and SO_REUSEPORT if set.
func listen(ctx context.Context, protocol corev1.Protocol, address string, reusePort bool) (port int32, end func() error, err error) {
	config := net.ListenConfig{Control: func(_, _ string, raw syscall.RawConn) error {
		var err error
		return errors.Join(raw.Control(func(fd uintptr) {
			err = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_REUSEADDR, 1)
			if reusePort {
				err = errors.Join(err, unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_REUSEPORT, 1))
			}
		}), err)
	}}
	network := strings.ToLower(string(protocol))
	if protocol == corev1.ProtocolUDP {
		conn, err := config.ListenPacket(ctx, network, address)
		if err != nil {
			return 0, nil, err
		}
		return int32(conn.LocalAddr().(*net.UDPAddr).Port), conn.Close, nil
	}
	listener, err := config.Listen(ctx, network, address)
	if err != nil {
		return 0, nil, err
	}
	return int32(listener.Addr().(*net.TCPAddr).Port), listener.Close, nil
}

// forEach runs a test for TCP and UDP, on the loopback address of each family.
func forEach(t *testing.T, test func(t *testing.T, own netip.Addr, protocol corev1.Protocol)) {
	for _, own := range []string{"127.0.0.1", "::1"} {
		for _, protocol := range []corev1.Protocol{corev1.ProtocolTCP, corev1.ProtocolUDP} {
			t.Run(own+" "+string(protocol), func(t *testing.T) { test(t, netip.MustParseAddr(own), protocol) })
		}
	}
}

// A port that a server listens on cannot be reserved, regardless of the address it listens on and
// whether it uses SO_REUSEPORT.
func TestListenersKeepTheirPorts(t *testing.T) {
	forEach(t, func(t *testing.T, own netip.Addr, protocol corev1.Protocol) {
		// For [::], Go creates a dual-stack socket.
		for _, address := range []string{own.String(), "::"} {
			for _, reusePort := range []bool{false, true} {
				port, end, err := listen(t.Context(), protocol, net.JoinHostPort(address, "0"), reusePort)
				if err != nil {
					t.Fatal(err)
				}
				r, err := reserve([]netip.Addr{own}, loadbalancer.Port{Protocol: protocol, Number: port})
				if !errors.Is(err, unix.EADDRINUSE) {
					t.Errorf("reserve while a server listens on %s, SO_REUSEPORT %t: got %v, want a conflict", address, reusePort, err)
					r.release()
				}
				if err := end(); err != nil {
					t.Error(err)
				}
			}
		}
	})
}

func TestReservedPortsCannotBeBound(t *testing.T) {
	forEach(t, func(t *testing.T, own netip.Addr, protocol corev1.Protocol) {
		r, p := reserveAny(t, own, protocol)
		defer func() { r.release() }()
		port := strconv.Itoa(int(p.Number))
		for _, address := range []string{own.String(), "::"} {
			for _, reusePort := range []bool{false, true} {
				if _, end, err := listen(t.Context(), protocol, net.JoinHostPort(address, port), reusePort); !errors.Is(err, unix.EADDRINUSE) {
					t.Errorf("listen on %s while the port is reserved, SO_REUSEPORT %t: got %v, want a conflict", address, reusePort, err)
					if err == nil {
						_ = end()
					}
				}
			}
		}
		checkNoAnswer(t, net.JoinHostPort(own.String(), port), protocol)
		r.release()
		r = nil
		_, end, err := listen(t.Context(), protocol, net.JoinHostPort(own.String(), port), false)
		if err != nil {
			t.Fatalf("a server cannot listen on the port after its release: %v", err)
		}
		if err := end(); err != nil {
			t.Error(err)
		}
	})
}

// reserveAny reserves a port that was free a moment ago.
func reserveAny(t *testing.T, own netip.Addr, protocol corev1.Protocol) (reservation, loadbalancer.Port) {
	t.Helper()
	p := loadbalancer.Port{Protocol: protocol}
	for range 10 {
		port, end, err := listen(t.Context(), protocol, net.JoinHostPort(own.String(), "0"), false)
		if err != nil {
			t.Fatal(err)
		}
		if err := end(); err != nil {
			t.Fatal(err)
		}
		p.Number = port
		if r, err := reserve([]netip.Addr{own}, p); err == nil {
			return r, p
		}
	}
	t.Fatal("no port could be reserved")
	return nil, p
}

// checkNoAnswer checks that a reserved port refuses TCP connections and silently drops datagrams.
func checkNoAnswer(t *testing.T, address string, protocol corev1.Protocol) {
	t.Helper()
	conn, err := (&net.Dialer{Timeout: time.Second}).DialContext(t.Context(), strings.ToLower(string(protocol)), address)
	if protocol == corev1.ProtocolTCP {
		if !errors.Is(err, unix.ECONNREFUSED) {
			t.Errorf("a client is not refused: %v", err)
		}
		return
	}
	if err != nil {
		t.Fatal(err)
	}
	if _, err := conn.Write([]byte("x")); err != nil {
		t.Errorf("a datagram is refused: %v", err)
	}
	if err := conn.Close(); err != nil {
		t.Error(err)
	}
}

// A probe detects a server, and does not stop one from starting.
func TestProbe(t *testing.T) {
	for _, own := range []netip.Addr{netip.MustParseAddr("127.0.0.1"), netip.MustParseAddr("::1")} {
		port, end, err := listen(t.Context(), corev1.ProtocolTCP, net.JoinHostPort(own.String(), "0"), false)
		if err != nil {
			t.Fatal(err)
		}
		p := loadbalancer.Port{Protocol: corev1.ProtocolTCP, Number: port}
		if err := probe([]netip.Addr{own}, p); !errors.Is(err, unix.EADDRINUSE) {
			t.Errorf("%s: the probe did not detect the server: %v", own, err)
		}
		if err := end(); err != nil {
			t.Fatal(err)
		}
		r, err := bindAll([]netip.Addr{own}, p, true)
		if err != nil {
			t.Fatal(err)
		}
		_, end, err = listen(t.Context(), corev1.ProtocolTCP, net.JoinHostPort(own.String(), strconv.Itoa(int(port))), false)
		if err != nil {
			t.Fatalf("%s: a server cannot start during a probe: %v", own, err)
		}
		r.release()
		_ = end()
	}
}

// A port that is taken on one address is reserved on none.
func TestAllAddressesOrNone(t *testing.T) {
	first, second := netip.MustParseAddr("127.0.0.1"), netip.MustParseAddr("127.0.0.2")
	port, end, err := listen(t.Context(), corev1.ProtocolTCP, net.JoinHostPort(second.String(), "0"), false)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = end() }()
	if _, err := reserve([]netip.Addr{first, second}, loadbalancer.Port{Protocol: corev1.ProtocolTCP, Number: port}); !errors.Is(err, unix.EADDRINUSE) {
		t.Errorf("reserve with one address in use: got %v, want EADDRINUSE", err)
	}
	_, endFirst, err := listen(t.Context(), corev1.ProtocolTCP, net.JoinHostPort(first.String(), strconv.Itoa(int(port))), false)
	if err != nil {
		t.Fatalf("the first address is still reserved: %v", err)
	}
	_ = endFirst()
}
