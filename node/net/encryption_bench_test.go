package net

import (
	"io"
	stdnet "net"
	"net/netip"
	"testing"
)

// BenchmarkPodsOfTwoNodes measures round trips of one megabyte and of one byte over a single TCP
// connection. The pods are on two nodes that share a link.
func BenchmarkPodsOfTwoNodes(b *testing.B) {
	paths := []struct {
		name string
		make func(testing.TB) *segments
	}{
		{"plain", func(b testing.TB) *segments { return newSegments(b, ModeAuto) }},
		{"VXLAN", func(b testing.TB) *segments { return newSegments(b, ModeVXLAN) }},
		{"WireGuard", newEncrypted},
	}
	for _, path := range paths {
		b.Run(path.name, func(b *testing.B) {
			s := path.make(b)
			s.listen("p3")
			if path.name == "WireGuard" {
				s.settle(encrypted)
			} else {
				s.connect()
			}
			for _, size := range []struct {
				name  string
				bytes int
			}{{"1MB", 1 << 20}, {"1B", 1}} {
				b.Run(size.name, func(b *testing.B) {
					err := s.in("p1", func() error { return echo(b, netip.AddrPortFrom(s.pod("p3", false), 7), size.bytes) })
					if err != nil {
						b.Fatal(err)
					}
				})
			}
		})
	}
}

func echo(b *testing.B, to netip.AddrPort, size int) error {
	conn, err := stdnet.Dial("tcp", to.String())
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	data := make([]byte, size)
	b.SetBytes(int64(size))
	for b.Loop() {
		sent := make(chan error, 1)
		go func() {
			_, err := conn.Write(data)
			sent <- err
		}()
		if _, err := io.CopyN(io.Discard, conn, int64(size)); err != nil {
			return err
		}
		if err := <-sent; err != nil {
			return err
		}
	}
	return nil
}
