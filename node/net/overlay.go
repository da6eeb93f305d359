package net

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	stdnet "net"
	"net/netip"
	"slices"
	"syscall"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// OverlayLink is the name of the VXLAN interface.
const OverlayLink = "moot-vxlan"

// overlayVNI is the VXLAN network identifier. It need not differ between clusters, because packets
// from non-members are dropped.
const overlayVNI = 7443

// overlay is the desired configuration of the VXLAN interface.
type overlay struct {
	local    netip.Addr // the node's address
	port     int        // UDP
	mtu      int
	gateways []netip.Addr // of the node's pod networks
}

// sync configures the interface and its neighbours, and returns its index. It recreates an
// interface with the wrong settings. That deletes its routes, which the caller must set again.
func (o overlay) sync(tunnels map[netip.Addr]tunnel) (int, error) {
	link, err := o.ensure()
	if err != nil {
		return 0, err
	}
	index := link.Attrs().Index
	return index, errors.Join(syncFDB(index, tunnels), syncNeighbours(index, tunnels))
}

func (o overlay) ensure() (netlink.Link, error) {
	mac := hardware(overlayMAC(o.local))
	have, err := overlayLink()
	if err != nil {
		return nil, err
	}
	if have != nil && !o.is(have, mac) {
		if err := removeOverlay(); err != nil {
			return nil, err
		}
		have = nil
	}
	if have == nil {
		// Learning is off: all forwarding entries follow from the Nodes.
		link := &netlink.Vxlan{
			LinkAttrs: netlink.LinkAttrs{Name: OverlayLink, HardwareAddr: mac, MTU: o.mtu},
			VxlanId:   overlayVNI, SrcAddr: o.local.AsSlice(), Port: o.port, Learning: false,
		}
		if err := netlink.LinkAdd(link); err != nil {
			return nil, fmt.Errorf("add overlay interface: %w", err)
		}
		if have, err = overlayLink(); err != nil || have == nil {
			return nil, errors.Join(fmt.Errorf("find overlay interface %s", OverlayLink), err)
		}
	}
	if err := setMTU(have, o.mtu); err != nil {
		return nil, err
	}
	// After a node has moved, two nodes may briefly disagree on the path between them. The reply to
	// a packet that was sent directly may then arrive here.
	if err := setLooseFilter(OverlayLink); err != nil {
		return nil, err
	}
	if err := setAddresses(have, o.gateways); err != nil {
		return nil, err
	}
	return have, setUp(have)
}

func (o overlay) is(link netlink.Link, mac stdnet.HardwareAddr) bool {
	v, ok := link.(*netlink.Vxlan)
	return ok && v.VxlanId == overlayVNI && v.Port == o.port && !v.Learning &&
		v.SrcAddr.Equal(o.local.AsSlice()) && bytes.Equal(v.HardwareAddr, mac)
}

// overlayLink returns nil if the interface does not exist.
func overlayLink() (netlink.Link, error) {
	link, err := netlink.LinkByName(OverlayLink)
	if _, missing := errors.AsType[netlink.LinkNotFoundError](err); missing {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("find overlay interface: %w", err)
	}
	return link, nil
}

// removeOverlay removes the interface with its routes, neighbours and forwarding entries.
func removeOverlay() error {
	link, err := overlayLink()
	if err != nil || link == nil {
		return err
	}
	if err := netlink.LinkDel(link); err != nil {
		return fmt.Errorf("remove overlay interface: %w", err)
	}
	return nil
}

// syncFDB sets the forwarding entries, which map MAC addresses to nodes.
func syncFDB(index int, tunnels map[netip.Addr]tunnel) error {
	have, err := netlink.NeighList(index, unix.AF_BRIDGE)
	if err != nil {
		return fmt.Errorf("list overlay forwarding: %w", err)
	}
	missing := maps.Clone(tunnels)
	var errs []error
	for _, n := range have {
		end, _ := netip.AddrFromSlice(n.IP)
		end = end.Unmap()
		if t, ok := missing[end]; ok && bytes.Equal(n.HardwareAddr, t.mac[:]) && n.State&netlink.NUD_PERMANENT != 0 {
			delete(missing, end)
			continue
		}
		n.Family, n.Flags, n.LinkIndex = unix.AF_BRIDGE, netlink.NTF_SELF, index
		if err := netlink.NeighDel(&n); err != nil && !errors.Is(err, syscall.ENOENT) {
			errs = append(errs, fmt.Errorf("remove overlay forwarding to %s: %w", end, err))
		}
	}
	for end, t := range missing {
		err := netlink.NeighSet(&netlink.Neigh{
			LinkIndex: index, Family: unix.AF_BRIDGE, State: netlink.NUD_PERMANENT, Flags: netlink.NTF_SELF,
			IP: end.AsSlice(), HardwareAddr: hardware(t.mac),
		})
		if err != nil {
			errs = append(errs, fmt.Errorf("set overlay forwarding to %s: %w", end, err))
		}
	}
	return errors.Join(errs...)
}

// syncNeighbours sets the MAC address of each next hop.
func syncNeighbours(index int, tunnels map[netip.Addr]tunnel) error {
	missing := map[netip.Addr][6]byte{}
	for _, t := range tunnels {
		for _, via := range t.hops {
			missing[via] = t.mac
		}
	}
	var errs []error
	for _, family := range []int{netlink.FAMILY_V4, netlink.FAMILY_V6} {
		have, err := netlink.NeighList(index, family)
		if err != nil {
			return fmt.Errorf("list overlay neighbours: %w", err)
		}
		for _, n := range have {
			via, _ := netip.AddrFromSlice(n.IP)
			via = via.Unmap()
			if mac, ok := missing[via]; ok && bytes.Equal(n.HardwareAddr, mac[:]) && n.State&netlink.NUD_PERMANENT != 0 {
				delete(missing, via)
				continue
			}
			if n.State&netlink.NUD_PERMANENT == 0 || missing[via] != [6]byte{} || n.State&netlink.NUD_NOARP != 0 {
				continue // replaced below, or the kernel's own
			}
			if err := netlink.NeighDel(&n); err != nil && !errors.Is(err, syscall.ENOENT) {
				errs = append(errs, fmt.Errorf("remove overlay neighbour %s: %w", via, err))
			}
		}
	}
	for via, mac := range missing {
		err := netlink.NeighSet(&netlink.Neigh{
			LinkIndex: index, State: netlink.NUD_PERMANENT, IP: via.AsSlice(), HardwareAddr: hardware(mac),
		})
		if err != nil {
			errs = append(errs, fmt.Errorf("set overlay neighbour %s: %w", via, err))
		}
	}
	return errors.Join(errs...)
}

// lookUpPath asks the kernel how packets reach an address. known is false if there is no route.
func lookUpPath(ip netip.Addr) (w nodePath, known bool) {
	routes, err := netlink.RouteGet(ip.AsSlice())
	if err != nil || len(routes) == 0 {
		return pathDirect, false
	}
	r := routes[0]
	if r.Gw != nil || r.Via != nil || len(r.MultiPath) > 0 {
		return pathRouted, true
	}
	link, err := netlink.LinkByIndex(r.LinkIndex)
	if err != nil {
		return pathDirect, false
	}
	// A foreign tunnel, such as WireGuard, carries only the addresses that it is configured for.
	if a := link.Attrs(); !slices.Contains([]string{"ether", "loopback"}, a.EncapType) {
		return pathRouted, true
	}
	return pathDirect, true
}
