package net

import (
	"errors"
	"fmt"
	stdnet "net"
	"net/netip"
	"slices"
	"syscall"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// routeProtocol marks Moot's routes ("proto 77" in ip route). All other routes are left alone.
const routeProtocol netlink.RouteProtocol = 77

// setGateway adds the gateway addresses of the node's pod networks to the loopback interface, and
// removes those of previous networks.
func setGateway(cluster []netip.Prefix, want []netip.Addr) error {
	lo, err := netlink.LinkByName("lo")
	if err != nil {
		return fmt.Errorf("find loopback interface: %w", err)
	}
	have, err := netlink.AddrList(lo, netlink.FAMILY_ALL)
	if err != nil {
		return fmt.Errorf("list loopback addresses: %w", err)
	}
	missing := map[netip.Addr]bool{}
	for _, a := range want {
		missing[a] = true
	}
	for _, a := range have {
		ip, ok := netip.AddrFromSlice(a.IP)
		ip = ip.Unmap()
		switch {
		case !ok:
		case missing[ip]:
			delete(missing, ip)
		case slices.ContainsFunc(cluster, func(p netip.Prefix) bool { return p.Contains(ip) }):
			if err := netlink.AddrDel(lo, &a); err != nil && !errors.Is(err, syscall.EADDRNOTAVAIL) {
				return fmt.Errorf("remove old gateway address %s: %w", ip, err)
			}
		}
	}
	for ip := range missing {
		addr := &netlink.Addr{IPNet: ipNet(netip.PrefixFrom(ip, ip.BitLen()))}
		if ip.Is6() {
			addr.Flags = unix.IFA_F_NODAD
		}
		if err := netlink.AddrAdd(lo, addr); err != nil && !errors.Is(err, syscall.EEXIST) {
			return fmt.Errorf("add gateway address %s: %w", ip, err)
		}
	}
	if lo.Attrs().Flags&stdnet.FlagUp == 0 {
		if err := netlink.LinkSetUp(lo); err != nil {
			return fmt.Errorf("set loopback interface up: %w", err)
		}
	}
	return nil
}

// deviceIndexes holds the indexes of Moot's existing interfaces.
type deviceIndexes map[device]int

func (d deviceIndexes) of(index int) device {
	for by, is := range d {
		if is == index {
			return by
		}
	}
	return byLink
}

// encryptingDevice returns the index of the WireGuard interface, if it exists.
func encryptingDevice() deviceIndexes {
	devices := deviceIndexes{}
	if link, err := netlink.LinkByName(WireGuardLink); err == nil {
		devices[byWireGuard] = link.Attrs().Index
	}
	return devices
}

// mainTable is the routing table that has the routes to pods.
const mainTable = unix.RT_TABLE_MAIN

func syncRoutes(table int, plan routePlan, devices deviceIndexes) error {
	have, err := ourRoutes(table, devices)
	if err != nil {
		return err
	}
	set, remove := diffRoutes(plan.desired(have), have)
	return applyRoutes(table, set, remove, devices)
}

// ourRoutes reads Moot's routes from the kernel.
func ourRoutes(table int, devices deviceIndexes) (map[netip.Prefix]hop, error) {
	list, err := netlink.RouteListFiltered(netlink.FAMILY_ALL, &netlink.Route{Protocol: routeProtocol, Table: table}, netlink.RT_FILTER_PROTOCOL|netlink.RT_FILTER_TABLE)
	if err != nil {
		return nil, fmt.Errorf("list routes: %w", err)
	}
	have := map[netip.Prefix]hop{}
	for _, r := range list {
		if r.Dst == nil {
			continue
		}
		cidr, ok := prefixOf(r.Dst)
		if !ok {
			continue
		}
		gw, _ := netip.AddrFromSlice(r.Gw)
		src, _ := netip.AddrFromSlice(r.Src)
		have[cidr] = hop{via: gw.Unmap(), src: src.Unmap(), by: devices.of(r.LinkIndex)}
	}
	return have, nil
}

// applyRoutes changes the kernel's table. It continues after a rejected route, so that one
// unreachable node does not affect the others.
func applyRoutes(table int, set map[netip.Prefix]hop, remove []netip.Prefix, devices deviceIndexes) error {
	var errs []error
	for _, cidr := range remove {
		err := netlink.RouteDel(&netlink.Route{Dst: ipNet(cidr), Protocol: routeProtocol, Table: table})
		if err != nil && !errors.Is(err, syscall.ESRCH) {
			errs = append(errs, fmt.Errorf("remove route to %s: %w", cidr, err))
		}
	}
	for cidr, next := range set {
		route := &netlink.Route{Dst: ipNet(cidr), Gw: next.via.AsSlice(), Protocol: routeProtocol, Table: table}
		switch next.by {
		case byOverlay:
			route.LinkIndex, route.Flags = devices[byOverlay], int(netlink.FLAG_ONLINK)
		case byWireGuard:
			route.LinkIndex, route.Scope = devices[byWireGuard], netlink.SCOPE_LINK
			if route.LinkIndex == 0 { // never fall back to plain text, such as through the default route
				route.Type, route.Scope, next.src = unix.RTN_UNREACHABLE, netlink.SCOPE_UNIVERSE, netip.Addr{}
			}
		}
		if next.src.IsValid() {
			route.Src = next.src.AsSlice()
		}
		if err := netlink.RouteReplace(route); err != nil {
			errs = append(errs, fmt.Errorf("set route to %s: %w", cidr, err))
		}
	}
	return errors.Join(errs...)
}

// mtuOf is the MTU of the interface that has the address.
func mtuOf(ip netip.Addr) (int, error) {
	addrs, err := netlink.AddrList(nil, netlink.FAMILY_ALL)
	if err != nil {
		return 0, fmt.Errorf("list addresses: %w", err)
	}
	for _, a := range addrs {
		if have, ok := netip.AddrFromSlice(a.IP); ok && have.Unmap() == ip.Unmap() {
			link, err := netlink.LinkByIndex(a.LinkIndex)
			if err != nil {
				return 0, fmt.Errorf("find interface of %s: %w", ip, err)
			}
			return link.Attrs().MTU, nil
		}
	}
	return 0, fmt.Errorf("no interface has the address %s", ip)
}

func ipNet(p netip.Prefix) *stdnet.IPNet {
	return &stdnet.IPNet{IP: p.Addr().AsSlice(), Mask: stdnet.CIDRMask(p.Bits(), p.Addr().BitLen())}
}

func prefixOf(n *stdnet.IPNet) (netip.Prefix, bool) {
	ip, ok := netip.AddrFromSlice(n.IP)
	ones, bits := n.Mask.Size()
	if !ok || bits == 0 {
		return netip.Prefix{}, false
	}
	return netip.PrefixFrom(ip.Unmap(), ones), true
}
