package testbed

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"

	"golang.org/x/sys/unix"
)

// Packet is an IPv4 packet captured between machines.
type Packet struct {
	From, To netip.Addr
	Protocol int
	Port     int // destination port, for TCP and UDP
}

// Capture calls see once or twice for each IPv4 packet between machines, until stop is called.
func (c *Cluster) Capture(see func(Packet)) (stop func() error, err error) {
	socket, err := inNetns(c.bridgeFile(), func() (*os.File, error) {
		// ETH_P_ALL in network byte order. A socket for one protocol does not see bridged frames.
		const everything = unix.ETH_P_ALL<<8 | unix.ETH_P_ALL>>8
		fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, everything)
		return os.NewFile(uintptr(fd), "packets"), err
	})
	if err != nil {
		return nil, fmt.Errorf("capture packets: %w", err)
	}
	ended := make(chan error, 1)
	go func() {
		frame := make([]byte, 1<<16)
		for {
			n, err := socket.Read(frame)
			if errors.Is(err, fs.ErrClosed) {
				ended <- nil
				return
			}
			if err != nil {
				ended <- err
				return
			}
			if p, ok := readPacket(frame[:n]); ok {
				see(p)
			}
		}
	}()
	return func() error { return errors.Join(socket.Close(), <-ended) }, nil
}

// readPacket parses the payload of an Ethernet frame.
func readPacket(frame []byte) (p Packet, ok bool) {
	const link, header = 14, 20
	if len(frame) < link+header || binary.BigEndian.Uint16(frame[link-2:]) != unix.ETH_P_IP {
		return p, false
	}
	ip := frame[link:]
	p.From, _ = netip.AddrFromSlice(ip[12:16])
	p.To, _ = netip.AddrFromSlice(ip[16:20])
	p.Protocol = int(ip[9])
	length := int(ip[0]&0xf) * 4
	first := binary.BigEndian.Uint16(ip[6:])&0x1fff == 0
	if first && len(ip) >= length+4 && (p.Protocol == unix.IPPROTO_TCP || p.Protocol == unix.IPPROTO_UDP) {
		p.Port = int(binary.BigEndian.Uint16(ip[length+2:]))
	}
	return p, true
}
