package fence

import (
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/mootkube/moot/gossip/ping"
)

const (
	udpHeader     = 8
	ipv4Header    = 20 // without options
	maxIPv4Header = 60
)

// listener receives the pings to the member port for one address family. The daemon owns that
// port, so the listener uses a raw socket, which gets a copy of each datagram whether or not the
// port is open. The host's firewall applies as usual.
type listener struct {
	conn    *net.IPConn
	port    uint16 // 0 if it is closed
	serving sync.WaitGroup
}

// listen starts to answer at a port, unless it already does. Port 0 closes the listener.
func (l *listener) listen(v6 bool, port uint16, answer func(request []byte, from netip.Addr) []byte) error {
	if port == l.port {
		return nil
	}
	if l.close(); port == 0 {
		return nil
	}
	conn, err := openRaw(v6, port)
	if err != nil {
		return err
	}
	l.conn, l.port = conn, port
	l.serving.Go(func() { serveRaw(conn, v6, port, answer) })
	return nil
}

func (l *listener) close() {
	if l.conn != nil {
		_ = l.conn.Close()
		l.serving.Wait()
	}
	l.conn, l.port = nil, 0
}

func openRaw(v6 bool, port uint16) (*net.IPConn, error) {
	network := "ip4:17"
	if v6 {
		network = "ip6:17"
	}
	conn, err := net.ListenIP(network, nil)
	if err != nil {
		return nil, err
	}
	raw, err := conn.SyscallConn()
	if err == nil {
		var failed error
		err = raw.Control(func(fd uintptr) { failed = configureRaw(int(fd), v6, port) })
		err = errors.Join(err, failed)
	}
	if err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return conn, nil
}

// configureRaw lets the kernel drop everything but pings.
func configureRaw(fd int, v6 bool, port uint16) error {
	findUDP := unix.SockFilter{Code: unix.BPF_LDX | unix.BPF_B | unix.BPF_MSH} // behind the IPv4 header
	if v6 {
		findUDP = unix.SockFilter{Code: unix.BPF_LDX | unix.BPF_IMM} // the socket gets no IPv6 header
	}
	filter := [...]unix.SockFilter{
		findUDP,
		{Code: unix.BPF_LD | unix.BPF_H | unix.BPF_IND, K: 2},
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: uint32(port), Jf: 3},
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_IND, K: udpHeader},
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: ping.RequestMagic, Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: maxIPv4Header + udpHeader + ping.MaxSize},
		{Code: unix.BPF_RET | unix.BPF_K},
	}
	err := unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]})
	if err != nil || !v6 {
		return err
	}
	const checksumAt = 6 // IPv6 requires the UDP checksum; IPv4 does not
	return errors.Join(
		unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_CHECKSUM, checksumAt),
		unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_RECVPKTINFO, 1),
	)
}

// serveRaw answers until conn is closed. A reply comes from the address and port that were pinged,
// so that it passes stateful firewalls.
func serveRaw(conn *net.IPConn, v6 bool, port uint16, answer func([]byte, netip.Addr) []byte) {
	packet, control := make([]byte, maxIPv4Header+udpHeader+ping.MaxSize), make([]byte, unix.CmsgSpace(unix.SizeofInet6Pktinfo))
	for {
		n, controlLen, _, peer, err := conn.ReadMsgIP(packet, control)
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			continue
		}
		udp, source := splitPacket(v6, packet[:n], control[:controlLen])
		if len(udp) < udpHeader || binary.BigEndian.Uint16(udp[2:]) != port {
			continue // it arrived before the filter was attached
		}
		from, _ := netip.AddrFromSlice(peer.IP)
		reply := answer(udp[udpHeader:], from.Unmap())
		if reply == nil {
			continue
		}
		out := make([]byte, udpHeader, udpHeader+len(reply))
		binary.BigEndian.PutUint16(out, port)
		copy(out[2:4], udp)
		binary.BigEndian.PutUint16(out[4:], uint16(cap(out)))
		_, _, _ = conn.WriteMsgIP(append(out, reply...), source, peer) // like packet loss
	}
}

// splitPacket returns the UDP part of a packet, or nil, and the control message that makes the
// packet's destination the source of the reply.
func splitPacket(v6 bool, packet, control []byte) (udp, source []byte) {
	if v6 {
		if len(control) < unix.CmsgLen(unix.SizeofInet6Pktinfo) {
			return nil, nil
		}
		return packet, unix.PktInfo6(&unix.Inet6Pktinfo{Addr: [16]byte(control[unix.CmsgLen(0):])})
	}
	if len(packet) < ipv4Header || len(packet) < 4*int(packet[0]&0xf) {
		return nil, nil
	}
	return packet[4*int(packet[0]&0xf):], unix.PktInfo4(&unix.Inet4Pktinfo{Spec_dst: [4]byte(packet[16:])})
}
