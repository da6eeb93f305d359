package ports

import (
	"errors"
	"fmt"
	"net/netip"
	"os"

	"golang.org/x/sys/unix"
	corev1 "k8s.io/api/core/v1"

	"github.com/mootkube/moot/sched/loadbalancer"
)

// reservation is the sockets bound to one port, one for each address.
type reservation []int

// reserve binds the port on all addresses, or on none.
func reserve(addrs []netip.Addr, p loadbalancer.Port) (reservation, error) {
	return bindAll(addrs, p, false)
}

// probe returns an error if another program uses the port. A TCP server that starts during the
// probe can still bind it, because servers set SO_REUSEADDR.
func probe(addrs []netip.Addr, p loadbalancer.Port) error {
	r, err := bindAll(addrs, p, p.Protocol == corev1.ProtocolTCP)
	r.release()
	return err
}

func bindAll(addrs []netip.Addr, p loadbalancer.Port, shared bool) (reservation, error) {
	if p.Protocol == corev1.ProtocolSCTP {
		if _, err := os.Stat("/proc/net/sctp"); err != nil {
			return reservation{}, nil // nothing can listen, and a socket would load the kernel's module
		}
	}
	var r reservation
	for _, addr := range addrs {
		fd, err := bind(netip.AddrPortFrom(addr, uint16(p.Number)), p.Protocol, shared)
		if err != nil {
			r.release()
			return nil, fmt.Errorf("reserve port %s on %s: %w", p, addr, err)
		}
		r = append(r, fd)
	}
	return r, nil
}

func (r reservation) release() {
	for _, fd := range r {
		_ = unix.Close(fd) // nothing was written
	}
}

// bind returns a bound socket that receives no packets. Unless shared is true, it sets neither
// SO_REUSEADDR nor SO_REUSEPORT, so no other socket can bind the same address, whatever its
// options. The address need not exist yet, as at boot.
func bind(at netip.AddrPort, protocol corev1.Protocol, shared bool) (fd int, err error) {
	family, level, freebind := unix.AF_INET6, unix.IPPROTO_IPV6, unix.IPV6_FREEBIND
	sockaddr := unix.Sockaddr(&unix.SockaddrInet6{Port: int(at.Port()), Addr: at.Addr().As16()})
	if at.Addr().Is4() {
		family, level, freebind = unix.AF_INET, unix.IPPROTO_IP, unix.IP_FREEBIND
		sockaddr = &unix.SockaddrInet4{Port: int(at.Port()), Addr: at.Addr().As4()}
	}
	kind, number := unix.SOCK_STREAM, 0
	switch protocol {
	case corev1.ProtocolUDP:
		kind = unix.SOCK_DGRAM
	case corev1.ProtocolSCTP:
		number = unix.IPPROTO_SCTP
	}
	if fd, err = unix.Socket(family, kind|unix.SOCK_CLOEXEC, number); err != nil {
		return 0, fmt.Errorf("create socket: %w", err)
	}
	err = unix.SetsockoptInt(fd, level, freebind, 1)
	if shared {
		err = errors.Join(err, unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1))
	}
	if protocol == corev1.ProtocolUDP {
		// Without this filter, datagrams would stay in the socket's queue forever.
		none := unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K}
		err = errors.Join(err, unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &unix.SockFprog{Len: 1, Filter: &none}))
	}
	if err = errors.Join(err, unix.Bind(fd, sockaddr)); err != nil {
		return 0, errors.Join(err, unix.Close(fd))
	}
	return fd, nil
}
