package ebpf

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// A connected UDP socket sends to the backend that it got in connect, and no hook can choose
// another. When that backend is removed, this file connects the socket to the Service again. The
// socket's owner might never do so: statsd clients, for example, ignore errors. The owner notices
// nothing, just as with kube-proxy, where the next datagram goes to another backend.

// connected is a UDP socket that a Service connected to a backend.
type connected struct {
	cookie  uint64
	inode   uint32
	backend netip.AddrPort
	asked   netip.AddrPort // the Service's address, as the socket's owner gave it
}

// closedPort is CLOSED_PORT of bpf/sock.c.
const closedPort = 1

// isClosedPort reports whether at is where sockets are sent if their Service has no backends.
func (b *Balancer) isClosedPort(at netip.AddrPort) bool {
	return at.Port() == closedPort && slices.Contains(b.cfg.Addresses, at.Addr())
}

// reconnect connects UDP sockets to their Services again if their backend is dead, or if their
// Service had no backends and has one now. It skips sockets whose Service is gone or whose owner
// cannot be found.
func (b *Balancer) reconnect(ctx context.Context, dead targets, spaces []*os.File) error {
	sockets, err := b.connectedTo(spaces, func(at netip.AddrPort) bool {
		opening, is := dead[endpoint{at, UDP}]
		return is && !opening || b.isClosedPort(at)
	})
	errs := []error{err}
	lost := map[string]connected{} // by the link target of their descriptors
	for _, s := range sockets {
		if known, served := b.serves(s.asked); served || known && !b.isClosedPort(s.backend) {
			lost[fmt.Sprintf("socket:[%d]", s.inode)] = s
		}
	}
	moved := 0
	for _, pid := range b.processes() {
		if len(lost) == 0 || ctx.Err() != nil {
			break
		}
		dir := filepath.Join("/proc", pid, "fd")
		fds, err := os.ReadDir(dir)
		if err != nil {
			continue // it has ended
		}
		for _, fd := range fds {
			to, _ := os.Readlink(filepath.Join(dir, fd.Name()))
			s, is := lost[to]
			if !is {
				continue
			}
			if err := connectAgain(pid, fd.Name(), s); err != nil {
				errs = append(errs, fmt.Errorf("connect a socket of process %s to %s again: %w", pid, s.asked, err))
				continue // another process may have it, too
			}
			moved++
			delete(lost, to)
		}
	}
	if moved > 0 {
		b.cfg.Log.Info("reconnected UDP sockets whose backends changed", "sockets", moved)
	}
	return errors.Join(errs...)
}

// datagrams reports whether any UDP flows must be ended.
func (t targets) datagrams() bool {
	for at, opening := range t {
		if at.proto == UDP && !opening {
			return true
		}
	}
	return false
}

// takeRevived reports whether a UDP Service got its first backend since the last call.
func (b *Balancer) takeRevived() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	revived := b.revived
	b.revived = false
	return revived
}

// serves reports whether the address is a UDP frontend for local sockets, and whether it has
// backends.
func (b *Balancer) serves(asked netip.AddrPort) (known, served bool) {
	node := netip.IPv4Unspecified() // any address of the node
	if asked.Addr().Is6() {
		node = netip.IPv6Unspecified()
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, addr := range []netip.Addr{asked.Addr(), node} {
		e := b.entries[keyOf(Frontend{Addr: netip.AddrPortFrom(addr, asked.Port()), Protocol: UDP, Side: Inside})]
		if e != nil {
			return true, e.service.Slots > 0
		}
	}
	return false, false
}

// ConnectedUDPBackends lists the backends that Services have connected UDP sockets to, including
// sockets that are older than this process.
func (b *Balancer) ConnectedUDPBackends() ([]Target, error) {
	spaces, err := b.namespaces()
	defer closeAll(spaces)
	sockets, listErr := b.connectedTo(spaces, func(netip.AddrPort) bool { return true })
	seen := map[netip.AddrPort]bool{}
	var out []Target
	for _, s := range sockets {
		if !seen[s.backend] {
			out = append(out, Target{Addr: s.backend, Protocol: UDP})
		}
		seen[s.backend] = true
	}
	return out, errors.Join(err, listErr)
}

// connectedTo lists the UDP sockets in the namespaces that Services connected to a backend for
// which the function returns true.
func (b *Balancer) connectedTo(spaces []*os.File, is func(netip.AddrPort) bool) ([]connected, error) {
	var out []connected
	var errs []error
	for _, space := range spaces {
		err := inNamespace(space, func() error {
			for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
				sockets, err := netlink.SocketDiagUDP(family)
				if err != nil {
					return err
				}
				for _, s := range sockets {
					at, ok := remoteOf(s)
					if !ok || !is(at) {
						continue
					}
					if from, viaService := b.originOf(s, UDP, at); viaService {
						out = append(out, connected{cookieOf(s), s.INode, at, addrPort(from.Addr, from.Port)})
					}
				}
			}
			return nil
		})
		if err != nil {
			errs = append(errs, fmt.Errorf("list sockets in %s: %w", space.Name(), err))
		}
	}
	return out, errors.Join(errs...)
}

// connectAgain connects the process's socket to the Service that it asked for,
// unless its owner has connected it elsewhere meanwhile.
func connectAgain(pid, number string, s connected) error {
	id, err := strconv.Atoi(pid)
	if err != nil {
		return err
	}
	target, err := strconv.Atoi(number)
	if err != nil {
		return err
	}
	process, err := unix.PidfdOpen(id, 0)
	if err != nil {
		return fmt.Errorf("open process: %w", err)
	}
	defer func() { _ = unix.Close(process) }()
	fd, err := unix.PidfdGetfd(process, target, 0)
	if err != nil {
		return fmt.Errorf("get descriptor: %w", err)
	}
	defer func() { _ = unix.Close(fd) }()
	if cookie, err := unix.GetsockoptUint64(fd, unix.SOL_SOCKET, unix.SO_COOKIE); err != nil || cookie != s.cookie {
		return nil
	}
	family, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_DOMAIN)
	if err != nil {
		return fmt.Errorf("read family: %w", err)
	}
	var to unix.Sockaddr = &unix.SockaddrInet6{Addr: s.asked.Addr().As16(), Port: int(s.asked.Port())}
	if family == unix.AF_INET {
		to = &unix.SockaddrInet4{Addr: s.asked.Addr().As4(), Port: int(s.asked.Port())}
	}
	if peer, err := unix.Getpeername(fd); err != nil || !samePeer(peer, to) {
		return nil
	}
	return unix.Connect(fd, to)
}

func samePeer(a, b unix.Sockaddr) bool {
	switch a := a.(type) {
	case *unix.SockaddrInet4:
		b, ok := b.(*unix.SockaddrInet4)
		return ok && a.Addr == b.Addr && a.Port == b.Port
	case *unix.SockaddrInet6:
		b, ok := b.(*unix.SockaddrInet6)
		return ok && a.Addr == b.Addr && a.Port == b.Port
	}
	return false
}
