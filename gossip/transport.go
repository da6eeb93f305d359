package gossip

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"
)

// labelByte is the first byte of a memberlist datagram that carries a label.
const labelByte = 244

// maxPacket is the largest possible datagram.
const maxPacket = 65535

// transport connects memberlist to the port. It drops datagrams that lack the cluster's label, and
// those that memberlist is too busy to take. It also drops everything until the first greeting with
// a member. Members may know this node from its previous run, and must not learn its start time
// before it has been corrected.
type transport struct {
	port      Port
	advertise netip.AddrPort
	removed   func(netip.Addr) bool // datagrams from these addresses are dropped
	header    []byte                // of each datagram
	packets   chan *memberlist.Packet
	streams   chan net.Conn
	ctx       context.Context // ends at Shutdown; memberlist takes no contexts
	close     func()
	met       atomic.Bool // a greeting was exchanged with a member
	foreign   atomic.Uint64
	dropped   atomic.Uint64
	refusals  limitedLog
}

var _ memberlist.NodeAwareTransport = (*transport)(nil)

func newTransport(ctx context.Context, port Port, advertise netip.AddrPort, label string, removed func(netip.Addr) bool, log *slog.Logger) *transport {
	t := &transport{
		port:      port,
		advertise: advertise,
		removed:   removed,
		header:    append([]byte{labelByte, byte(len(label))}, label...),
		packets:   make(chan *memberlist.Packet, 256),
		streams:   make(chan net.Conn),
		refusals:  limitedLog{log: log},
	}
	t.ctx, t.close = context.WithCancel(ctx)
	return t
}

// receive reads datagrams from the port until it is closed. It offers those without the label to
// other, which reports whether it has taken them.
func (t *transport) receive(other func(datagram []byte, from netip.AddrPort) bool) error {
	buf := make([]byte, maxPacket)
	for {
		n, from, err := t.port.ReadPacket(buf)
		now := time.Now()
		switch {
		case errors.Is(err, net.ErrClosed):
			return nil
		case err != nil:
			select {
			case <-t.ctx.Done():
				return nil
			case <-time.After(50 * time.Millisecond):
			}
			continue
		case !bytes.HasPrefix(buf[:n], t.header):
			if t.removed(from.Addr()) || !other(buf[:n], from) {
				t.foreign.Add(1)
				t.refusals.write(slog.LevelWarn, "datagram refused: not of this cluster", "from", from)
			}
			continue
		case !t.met.Load() || t.removed(from.Addr()):
			continue
		}
		p := &memberlist.Packet{Buf: bytes.Clone(buf[:n]), From: net.UDPAddrFromAddrPort(from), Timestamp: now}
		select {
		case t.packets <- p:
		default:
			t.dropped.Add(1) // like packet loss
		}
	}
}

// handToMemberlist passes an accepted stream to memberlist.
func (t *transport) handToMemberlist(c net.Conn) {
	if !t.met.Load() {
		_ = c.Close()
		return
	}
	timeout := time.NewTimer(streamTimeout)
	defer timeout.Stop()
	select {
	case t.streams <- c:
	case <-t.ctx.Done():
		_ = c.Close()
	case <-timeout.C:
		_ = c.Close()
	}
}

func (t *transport) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return t.advertise.Addr().AsSlice(), int(t.advertise.Port()), nil
}

func (t *transport) WriteToAddress(b []byte, a memberlist.Address) (time.Time, error) {
	return t.WriteTo(b, a.Addr)
}

func (t *transport) WriteTo(b []byte, addr string) (time.Time, error) {
	to, err := netip.ParseAddrPort(addr)
	if err != nil {
		return time.Time{}, fmt.Errorf("send datagram: %w", err)
	}
	return time.Now(), t.port.WritePacket(b, to)
}

func (t *transport) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	return t.DialAddressTimeout(memberlist.Address{Addr: addr}, timeout)
}

func (t *transport) DialAddressTimeout(a memberlist.Address, timeout time.Duration) (net.Conn, error) {
	to, err := netip.ParseAddrPort(a.Addr)
	if err != nil {
		return nil, fmt.Errorf("dial member: %w", err)
	}
	ctx, cancel := context.WithTimeout(t.ctx, min(timeout, dialTimeout))
	defer cancel()
	c, _, err := t.port.Dial(ctx, to, a.Name, ProtocolGossip)
	return c, err
}

func (t *transport) PacketCh() <-chan *memberlist.Packet { return t.packets }
func (t *transport) StreamCh() <-chan net.Conn           { return t.streams }

// Shutdown stops passing traffic to memberlist. The agent closes the port.
func (t *transport) Shutdown() error {
	t.close()
	return nil
}
