package gossip

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"log/slog"
	"net"
	"net/netip"
)

// The protocols that share the port, as TLS negotiates them (ALPN).
const (
	ProtocolGossip  = "moot-gossip"  // memberlist's streams
	ProtocolStore   = "moot-store"   // replication
	ProtocolHistory = "moot-terms"   // the shared history
	ProtocolPrimary = "moot-primary" // the primary component
	ProtocolImages  = "moot-images"  // container images
	ProtocolJoin    = "moot-join"    // a node that is not a member yet; the client is unauthenticated
)

// Network carries an agent's traffic: real sockets, or one in memory in tests
// and simulations.
type Network interface {
	// Open opens a node's gossip port.
	Open(Endpoint) (Port, error)
}

// Endpoint configures a [Port].
type Endpoint struct {
	Name     string // of the node
	Bind     netip.AddrPort
	Identity func() (*tls.Certificate, *x509.CertPool, error)
	Known    func(netip.Addr) bool     // reports whether the address belongs to a member
	Removed  func(machine string) bool // reports whether the machine was removed; may be nil
	Log      *slog.Logger
}

// Stream is an accepted connection. Peer is the authenticated name of the other end, or empty for
// [ProtocolJoin]. Removed is set if that machine was removed from the cluster.
type Stream struct {
	net.Conn
	Peer     string
	Removed  bool
	Protocol string
}

// Port is one open port: authenticated streams and datagrams.
type Port interface {
	// Serve accepts streams until Close and calls handle for each in a separate goroutine. It
	// returns when all handlers have returned.
	Serve(handle func(Stream)) error
	// Dial opens a stream to the named member, or to any member if name is empty. It returns the
	// authenticated name of the other end.
	Dial(ctx context.Context, to netip.AddrPort, name, protocol string) (net.Conn, string, error)
	// ReadPacket waits for a datagram.
	ReadPacket(b []byte) (int, netip.AddrPort, error)
	// WritePacket sends a datagram without blocking.
	WritePacket(b []byte, to netip.AddrPort) error
	// CloseRemoved closes the streams of machines that were removed.
	CloseRemoved()
	// Refused returns the counts of rejected traffic.
	Refused() RefuseCounts
	// Close closes the port and all its streams, including those passed to handlers.
	Close() error
}
