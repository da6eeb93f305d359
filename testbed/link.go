package testbed

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"
)

// Unplug pulls a node's cable. The node has no carrier and cannot reach anything, not even the
// bridge. A running node keeps its address and routes, like a real machine. A node that boots
// unplugged has no default route. With bare it has no address either, as if DHCP got no reply, and
// a running node loses both at once. A node that is off is unplugged when it starts.
func (c *Cluster) Unplug(_ context.Context, node string, bare bool) error {
	return c.withNode(node, func(s *state, n *nodeState) error {
		n.Link = linkUnplugged
		if bare {
			n.Link = linkBare
		}
		if err := c.save(s); err != nil {
			return err
		}
		if !n.Init.alive() {
			return nil
		}
		if err := c.carrier(n.Name, false); err != nil {
			return fmt.Errorf("unplug %s: %w", node, err)
		}
		if !bare {
			return nil
		}
		if err := configureLink(n.Addr, s.Subnet, n.Init.PID, n.Link); err != nil {
			return fmt.Errorf("unplug %s: %w", node, err)
		}
		return nil
	})
}

// Plug reconnects the cable, restores the address and the default route, and waits until the node
// reaches the bridge.
func (c *Cluster) Plug(ctx context.Context, node string) error {
	return c.withNode(node, func(s *state, n *nodeState) error {
		n.Link = linkUpState
		if n.Init.alive() {
			if err := c.carrier(n.Name, true); err != nil {
				return fmt.Errorf("plug %s: %w", node, err)
			}
			if err := configureLink(n.Addr, s.Subnet, n.Init.PID, n.Link); err != nil {
				return fmt.Errorf("plug %s: %w", node, err)
			}
		}
		if err := c.save(s); err != nil || !n.Init.alive() {
			return err
		}
		ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
		defer cancel()
		return poll(ctx, 20*time.Millisecond, "plug "+node, func() (bool, error) {
			return probe(n.Init.PID, host(s.Subnet, 1), 200*time.Millisecond+n.roundTrip())
		})
	})
}

// carrier switches a node's port on the bridge on or off.
func (c *Cluster) carrier(port string, on bool) error {
	br, err := c.bridge()
	if err != nil {
		return err
	}
	defer br.Close()
	l, err := br.LinkByName(port)
	if err != nil {
		return err
	}
	if on {
		return br.LinkSetUp(l)
	}
	return br.LinkSetDown(l)
}

// Readdress replaces a node's address with another in the subnet, as a DHCP server may do at any
// time.
func (c *Cluster) Readdress(node string, addr netip.Addr) error {
	return c.withNode(node, func(s *state, n *nodeState) error {
		before := n.Addr
		n.Addr = addr
		if err := c.save(s); err != nil || !n.Init.alive() {
			return err
		}
		if err := errors.Join(configureLink(before, s.Subnet, n.Init.PID, linkBare), configureLink(addr, s.Subnet, n.Init.PID, n.Link)); err != nil {
			return fmt.Errorf("give %s the address %s: %w", node, addr, err)
		}
		return nil
	})
}

// reachable reports whether a node is on and plugged in.
func (n *nodeState) reachable() bool { return n.Link == linkUpState && n.Init.alive() }

// Dial connects from a node's network namespace. If node is empty it connects from the bridge's,
// like an external client that partitions do not affect. The address must be an IP address, not a
// name.
func (c *Cluster) Dial(ctx context.Context, node, network, addr string) (net.Conn, error) {
	ns := c.bridgeFile()
	if node != "" {
		s, err := c.load()
		if err != nil {
			return nil, err
		}
		n, err := s.node(node)
		if err != nil {
			return nil, err
		}
		if !n.Init.alive() {
			return nil, fmt.Errorf("dial from %s: the node is off", node)
		}
		ns = fmt.Sprintf("/proc/%d/ns/net", n.Init.PID)
	}
	// A socket stays in the namespace where it was created.
	return inNetns(ns, func() (net.Conn, error) {
		var d net.Dialer
		return d.DialContext(ctx, network, addr)
	})
}

// Listen listens in this process, on the bridge's address, for connections from nodes. Port 0 picks
// a free port.
func (c *Cluster) Listen(ctx context.Context, port uint16) (net.Listener, error) {
	return inNetns(c.bridgeFile(), func() (net.Listener, error) {
		var l net.ListenConfig
		return l.Listen(ctx, "tcp", netip.AddrPortFrom(host(c.cfg.Subnet, 1), port).String())
	})
}

// Addr is the address of a node.
func (c *Cluster) Addr(node string) (netip.Addr, error) {
	s, err := c.load()
	if err != nil {
		return netip.Addr{}, err
	}
	n, err := s.node(node)
	if err != nil {
		return netip.Addr{}, err
	}
	return n.Addr, nil
}

// File returns the host path of a file on a node's disk, that is, under /var, /tmp, /srv or /mnt.
// With [Config.Disk], the daemon's data is visible only while the node is on.
func (c *Cluster) File(node, path string) string {
	if s, err := c.load(); err == nil {
		if n, err := s.node(node); err == nil && n.Disk != nil && n.Init.alive() {
			return filepath.Join(fmt.Sprintf("/proc/%d/root", n.Init.PID), path)
		}
	}
	return c.path("nodes", node, "disk", path)
}

// Tap opens a packet socket on a node's bridge port. Reads return the frames to and from the node.
// Written frames reach the node as if they came over the wire.
func (c *Cluster) Tap(node string) (*os.File, error) {
	f, err := inNetns(c.bridgeFile(), func() (*os.File, error) {
		link, err := net.InterfaceByName(node)
		if err != nil {
			return nil, err
		}
		const all = unix.ETH_P_ALL>>8 | unix.ETH_P_ALL&0xff<<8 // in network order
		fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, all)
		if err != nil {
			return nil, err
		}
		if err := unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: all, Ifindex: link.Index}); err != nil {
			return nil, errors.Join(err, unix.Close(fd))
		}
		return os.NewFile(uintptr(fd), "tap of "+node), nil
	})
	if err != nil {
		return nil, fmt.Errorf("tap %s: %w", node, err)
	}
	return f, nil
}
