// Package loopback reserves loopback addresses for tests.
//
// A test could let the kernel choose a port and close it again, so that the code under test can
// listen on it. But the kernel may then give that port to another test's connection. So this
// package uses ports below the ephemeral range, and locks each one by name against other test
// processes.
package loopback

import (
	"fmt"
	"net"
	"net/netip"
	"testing"
)

// The port range. It is above common daemon ports, and below NodePorts (30000) and Linux's
// ephemeral ports (32768).
const first, last = 12000, 29999

// Addr returns an address on 127.0.0.1 whose port is free for TCP and UDP. The port is reserved
// until the test ends.
func Addr(t testing.TB) netip.AddrPort {
	t.Helper()
	for number := first; number <= last; number++ {
		claim, err := net.Listen("unix", fmt.Sprintf("@moot-test-port-%d", number))
		if err != nil {
			continue // another test's
		}
		addr := netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, 0, 0, 1}), uint16(number))
		if listens(addr) {
			_ = claim.Close()
			continue
		}
		t.Cleanup(func() { _ = claim.Close() })
		return addr
	}
	t.Fatalf("no port from %d to %d is free", first, last)
	return netip.AddrPort{}
}

// listens reports whether the port is in use, on that address or the wildcard address.
func listens(addr netip.AddrPort) bool {
	tcp, err := net.Listen("tcp", fmt.Sprintf(":%d", addr.Port()))
	if err != nil {
		return true
	}
	_ = tcp.Close()
	udp, err := net.ListenPacket("udp", fmt.Sprintf(":%d", addr.Port()))
	if err != nil {
		return true
	}
	_ = udp.Close()
	return false
}
