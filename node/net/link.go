package net

import (
	"errors"
	"fmt"
	stdnet "net"
	"net/netip"
	"os"
	"slices"
	"syscall"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

func setMTU(link netlink.Link, mtu int) error {
	if link.Attrs().MTU == mtu {
		return nil
	}
	if err := netlink.LinkSetMTU(link, mtu); err != nil {
		return fmt.Errorf("set MTU of %s to %d: %w", link.Attrs().Name, mtu, err)
	}
	return nil
}

func setUp(link netlink.Link) error {
	if link.Attrs().Flags&stdnet.FlagUp != 0 {
		return nil
	}
	if err := netlink.LinkSetUp(link); err != nil {
		return fmt.Errorf("set %s up: %w", link.Attrs().Name, err)
	}
	return nil
}

// setLooseFilter sets rp_filter to loose, which accepts packets whose reply would leave by another
// interface.
func setLooseFilter(name string) error {
	path := "/proc/sys/net/ipv4/conf/" + name + "/rp_filter"
	if err := os.WriteFile(path, []byte("2"), 0); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("set source filter of %s: %w", name, err)
	}
	return nil
}

// setAddresses gives an interface to other nodes exactly the gateway addresses. Without an address,
// the kernel's reverse path filter is strict whatever its setting, and forwarded Service traffic
// would have no source address that routes back to the interface.
func setAddresses(link netlink.Link, gateways []netip.Addr) error {
	name := link.Attrs().Name
	have, err := netlink.AddrList(link, netlink.FAMILY_ALL)
	if err != nil {
		return fmt.Errorf("list addresses of %s: %w", name, err)
	}
	assigned := map[netip.Addr]bool{}
	for _, a := range have {
		ip, _ := netip.AddrFromSlice(a.IP)
		assigned[ip.Unmap()] = true
	}
	for _, ip := range gateways {
		if assigned[ip] {
			continue
		}
		addr := &netlink.Addr{IPNet: ipNet(netip.PrefixFrom(ip, ip.BitLen()))}
		if ip.Is6() {
			addr.Flags = unix.IFA_F_NODAD
		}
		if err := netlink.AddrAdd(link, addr); err != nil && !errors.Is(err, syscall.EEXIST) {
			return fmt.Errorf("add address %s to %s: %w", ip, name, err)
		}
	}
	for _, a := range have { // remove last: an interface without addresses loses its routes
		ip, ok := netip.AddrFromSlice(a.IP)
		ip = ip.Unmap()
		if !ok || ip.IsLinkLocalUnicast() || slices.Contains(gateways, ip) {
			continue
		}
		if err := netlink.AddrDel(link, &a); err != nil && !errors.Is(err, syscall.EADDRNOTAVAIL) {
			return fmt.Errorf("remove old address %s of %s: %w", ip, name, err)
		}
	}
	return nil
}
