package announce

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"

	"github.com/mdlayher/arp"
	"github.com/mdlayher/ndp"
	"github.com/mdlayher/packet"
	"golang.org/x/net/bpf"
	"golang.org/x/net/ipv6"
	"golang.org/x/sys/unix"
)

// device answers ARP or NDP on one of the node's interfaces.
type device struct {
	link *net.Interface
	// owns reports whether this node announces the address. It must be quick.
	owns func(netip.Addr) bool
	// heard receives the addresses that another machine announces. It must not block.
	heard func(a netip.Addr, by net.HardwareAddr)

	arp *packet.Conn
	// Neighbour discovery needs a packet socket too: clients send later solicitations to the
	// address itself, and the kernel delivers nothing to an address that it does not have.
	solicited *packet.Conn
	ndp       *ndp.Conn
	source    netip.Addr // the link's own address, which ndp sends from
	groups    groups
	joined    map[netip.Addr]bool // joined solicited-node multicast groups

	readers sync.WaitGroup
	broken  chan struct{} // closed when a socket cannot be read any more
	once    sync.Once
}

// groups manages an interface's multicast groups.
type groups interface {
	JoinGroup(group netip.Addr) error
	LeaveGroup(group netip.Addr) error
}

// openDevice opens the sockets for one address family and starts answering. It returns nil for an
// interface without an Ethernet address.
func openDevice(name string, v6 bool, owns func(netip.Addr) bool, heard func(netip.Addr, net.HardwareAddr)) (*device, error) {
	link, err := net.InterfaceByName(name)
	if err != nil {
		return nil, fmt.Errorf("find interface: %w", err)
	}
	if len(link.HardwareAddr) != 6 {
		return nil, nil
	}
	d := &device{link: link, owns: owns, heard: heard, joined: map[netip.Addr]bool{}, broken: make(chan struct{})}
	if v6 {
		if err := d.openNDP(); err != nil {
			return nil, errors.Join(fmt.Errorf("listen for neighbour discovery: %w", err), d.close())
		}
		d.readers.Go(func() { d.read(d.solicited, d.takeNDP) })
		return d, nil
	}
	if d.arp, err = packet.Listen(link, packet.Datagram, unix.ETH_P_ARP, nil); err != nil {
		return nil, fmt.Errorf("listen for ARP: %w", err)
	}
	d.readers.Go(func() { d.read(d.arp, d.takeARP) })
	return d, nil
}

func (d *device) openNDP() error {
	filter, err := bpf.Assemble([]bpf.Instruction{
		bpf.LoadAbsolute{Off: 6, Size: 1}, // next header
		bpf.JumpIf{Cond: bpf.JumpEqual, Val: unix.IPPROTO_ICMPV6, SkipFalse: 4},
		bpf.LoadAbsolute{Off: ipv6.HeaderLen, Size: 1},
		bpf.JumpIf{Cond: bpf.JumpEqual, Val: uint32(ipv6.ICMPTypeNeighborSolicitation), SkipTrue: 1},
		bpf.JumpIf{Cond: bpf.JumpEqual, Val: uint32(ipv6.ICMPTypeNeighborAdvertisement), SkipFalse: 1},
		bpf.RetConstant{Val: 1500},
		bpf.RetConstant{Val: 0},
	})
	if err != nil {
		return fmt.Errorf("assemble filter: %w", err)
	}
	if d.ndp, d.source, err = ndp.Listen(d.link, ndp.LinkLocal); err != nil {
		return err
	}
	d.groups = d.ndp
	var none ipv6.ICMPFilter
	none.SetAll(true)
	if err := d.ndp.SetICMPFilter(&none); err != nil { // it only sends
		return err
	}
	d.solicited, err = packet.Listen(d.link, packet.Datagram, unix.ETH_P_IPV6, &packet.Config{Filter: filter})
	return err
}

// read passes packets to take until the socket is closed or fails, as when its interface is gone.
func (d *device) read(conn *packet.Conn, take func([]byte)) {
	defer d.once.Do(func() { close(d.broken) })
	buffer := make([]byte, 1500)
	for {
		n, _, err := conn.ReadFrom(buffer)
		if errors.Is(err, unix.ENETDOWN) {
			continue // reported once; the socket works again when the link is up
		}
		if err != nil {
			return
		}
		take(buffer[:n])
	}
}

// isCurrent reports whether the interface still exists unchanged.
func (d *device) isCurrent() bool {
	link, err := net.InterfaceByName(d.link.Name)
	if err != nil {
		return false
	}
	addresses, err := link.Addrs()
	return err == nil && d.fits(link, addresses)
}

// fits reports whether the sockets still work on the interface. Network managers may change its
// addresses, and the kernel then sends only from the new ones.
func (d *device) fits(link *net.Interface, addresses []net.Addr) bool {
	hasSource := slices.ContainsFunc(addresses, func(a net.Addr) bool {
		network, ok := a.(*net.IPNet)
		return ok && network.IP.Equal(d.source.AsSlice())
	})
	return link.Index == d.link.Index && slices.Equal(link.HardwareAddr, d.link.HardwareAddr) && (hasSource || !d.source.IsValid())
}

func (d *device) isBroken() bool {
	select {
	case <-d.broken:
		return true
	default:
		return false
	}
}

// close stops answering.
func (d *device) close() error {
	var errs []error
	if d.arp != nil {
		errs = append(errs, d.arp.Close())
	}
	if d.solicited != nil {
		errs = append(errs, d.solicited.Close())
	}
	if d.ndp != nil {
		errs = append(errs, d.ndp.Close())
	}
	d.readers.Wait()
	return errors.Join(errs...)
}

func (d *device) takeARP(b []byte) {
	var p arp.Packet
	if p.UnmarshalBinary(b) != nil || len(p.SenderHardwareAddr) != 6 {
		return
	}
	if p.Operation == arp.OperationRequest && p.SenderIP != p.TargetIP && d.owns(p.TargetIP) {
		_ = d.sendARP(arp.OperationReply, p.TargetIP, p.SenderIP, p.SenderHardwareAddr) // the client retries
	}
	if d.owns(p.SenderIP) {
		d.heard(p.SenderIP, p.SenderHardwareAddr)
	}
}

func (d *device) sendARP(operation arp.Operation, a, to netip.Addr, at net.HardwareAddr) error {
	p, err := arp.NewPacket(operation, d.link.HardwareAddr, a, at, to)
	if err != nil {
		return fmt.Errorf("build ARP packet: %w", err)
	}
	b, err := p.MarshalBinary()
	if err != nil {
		return fmt.Errorf("encode ARP packet: %w", err)
	}
	_, err = d.arp.WriteTo(b, &packet.Addr{HardwareAddr: at})
	return err
}

// takeNDP reads an IPv6 packet that passed the filter.
func (d *device) takeNDP(b []byte) {
	if len(b) < ipv6.HeaderLen || b[7] != ndp.HopLimit {
		return // from another network
	}
	message, err := ndp.ParseMessage(b[ipv6.HeaderLen:])
	if err != nil {
		return
	}
	switch m := message.(type) {
	case *ndp.NeighborSolicitation:
		if d.owns(m.TargetAddress) {
			_ = d.advertise(m.TargetAddress, netip.AddrFrom16([16]byte(b[8:24]))) // the client retries
		}
	case *ndp.NeighborAdvertisement:
		for _, o := range m.Options {
			if link, ok := o.(*ndp.LinkLayerAddress); ok && d.owns(m.TargetAddress) {
				d.heard(m.TargetAddress, link.Addr)
			}
		}
	}
}

// advertise sends a neighbour advertisement for a. It goes to all nodes if to is unspecified, which
// is the source of duplicate address detection.
func (d *device) advertise(a, to netip.Addr) error {
	solicited := !to.IsUnspecified()
	if !solicited {
		to = netip.IPv6LinkLocalAllNodes()
	}
	return d.ndp.WriteTo(&ndp.NeighborAdvertisement{
		Solicited: solicited, Override: true, TargetAddress: a,
		Options: []ndp.Option{&ndp.LinkLayerAddress{Direction: ndp.Target, Addr: d.link.HardwareAddr}},
	}, nil, to)
}

// announce sends an unsolicited announcement to all machines on the link.
func (d *device) announce(a netip.Addr) error {
	switch {
	case a.Is4() && d.arp != nil:
		everybody := net.HardwareAddr(bytes.Repeat([]byte{0xff}, 6))
		// Some machines learn from requests, others from replies.
		return errors.Join(d.sendARP(arp.OperationRequest, a, a, everybody), d.sendARP(arp.OperationReply, a, a, everybody))
	case a.Is6() && d.ndp != nil:
		return d.advertise(a, netip.IPv6Unspecified())
	}
	return nil
}

// join subscribes the interface to the solicited-node multicast groups of exactly these addresses.
// It ignores IPv4 addresses.
func (d *device) join(addresses []netip.Addr) error {
	if d.groups == nil {
		return nil
	}
	want := map[netip.Addr]bool{}
	for _, a := range addresses {
		if a.Is6() {
			group, err := ndp.SolicitedNodeMulticast(a)
			if err != nil {
				return fmt.Errorf("find group of %s: %w", a, err)
			}
			want[group] = true
		}
	}
	var errs []error
	for group := range want {
		if !d.joined[group] {
			if err := d.groups.JoinGroup(group); err != nil {
				errs = append(errs, fmt.Errorf("join %s: %w", group, err))
				continue
			}
			d.joined[group] = true
		}
	}
	for group := range d.joined {
		if !want[group] {
			errs = append(errs, d.groups.LeaveGroup(group))
			delete(d.joined, group)
		}
	}
	return errors.Join(errs...)
}
