package address

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"syscall"

	"github.com/vishvananda/netlink"
)

// standInLink is the interface that has a node's address while no other does.
const standInLink = "moot-standin"

// standInFor returns the name of the stand-in interface for an address. There is one per family.
func standInFor(ip netip.Addr) string {
	if ip.Is6() {
		return standInLink + "6"
	}
	return standInLink
}

// standInLinks returns the indexes of the existing stand-in interfaces.
func standInLinks() []int {
	var out []int
	for _, name := range []string{standInLink, standInLink + "6"} {
		if link, err := netlink.LinkByName(name); err == nil {
			out = append(out, link.Attrs().Index)
		}
	}
	return out
}

// addStandIn creates a stand-in interface with the address, unless an earlier daemon left one.
func addStandIn(ip netip.Addr) error {
	if link, err := netlink.LinkByName(standInFor(ip)); err == nil {
		have, err := netlink.AddrList(link, netlink.FAMILY_ALL)
		if err == nil && slices.ContainsFunc(have, func(a netlink.Addr) bool { return a.IP.Equal(ip.AsSlice()) }) {
			return nil
		}
	}
	if err := removeStandIn(ip); err != nil { // it may have some older address
		return err
	}
	// A small kernel may lack dummy interfaces. A bridge without ports works too.
	named := netlink.LinkAttrs{Name: standInFor(ip)}
	var link netlink.Link = &netlink.Dummy{LinkAttrs: named}
	err := netlink.LinkAdd(link)
	if errors.Is(err, syscall.EOPNOTSUPP) {
		link = &netlink.Bridge{LinkAttrs: named}
		err = netlink.LinkAdd(link)
	}
	if err != nil {
		return fmt.Errorf("add stand-in interface: %w", err)
	}
	addr := &netlink.Addr{IPNet: &net.IPNet{IP: ip.AsSlice(), Mask: net.CIDRMask(ip.BitLen(), ip.BitLen())}}
	if err := netlink.AddrAdd(link, addr); err != nil {
		return fmt.Errorf("give stand-in interface the address %s: %w", ip, err)
	}
	if err := netlink.LinkSetUp(link); err != nil {
		return fmt.Errorf("start stand-in interface: %w", err)
	}
	return nil
}

// removeStandIn removes the stand-in of an address's family, if there is one.
func removeStandIn(ip netip.Addr) error {
	link, err := netlink.LinkByName(standInFor(ip))
	if _, missing := errors.AsType[netlink.LinkNotFoundError](err); missing {
		return nil
	}
	if err == nil {
		err = netlink.LinkDel(link)
	}
	if err != nil {
		return fmt.Errorf("remove stand-in interface: %w", err)
	}
	return nil
}
