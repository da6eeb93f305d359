package address

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// quality ranks addresses by reliability, best first.
type quality int

const (
	stable     quality = iota
	tentative          // duplicate address detection is still running
	deprecated         // its prefix is being phased out
	temporary          // the kernel replaces it every day, for privacy
	duplicate          // another machine has it
)

// entry is one address of an interface.
type entry struct {
	ip      netip.Addr
	link    int // index of the interface
	quality quality
}

// Host lists the addresses of a machine's interfaces, except the stand-in interfaces.
type Host struct {
	entries []entry
	sources []netip.Addr // source addresses of the default routes
}

// ReadHost reads this machine's addresses. It sends no packets.
func ReadHost() (Host, error) {
	list, err := netlink.AddrList(nil, netlink.FAMILY_ALL)
	for range 3 {
		if !errors.Is(err, netlink.ErrDumpInterrupted) {
			break
		}
		list, err = netlink.AddrList(nil, netlink.FAMILY_ALL) // it changed meanwhile
	}
	if err != nil {
		return Host{}, fmt.Errorf("list interface addresses: %w", err)
	}
	skip := standInLinks()
	var h Host
	for _, a := range list {
		ip, ok := netip.AddrFromSlice(a.IP)
		if ok && !slices.Contains(skip, a.LinkIndex) {
			ip = ip.Unmap()
			h.entries = append(h.entries, entry{ip: ip, link: a.LinkIndex, quality: qualityOf(ip.Is6(), a.Flags)})
		}
	}
	for _, v6 := range []bool{false, true} {
		if ip, ok := source(v6); ok {
			h.sources = append(h.sources, ip)
		}
	}
	return h, nil
}

func qualityOf(v6 bool, flags int) quality {
	switch {
	case flags&unix.IFA_F_DADFAILED != 0:
		return duplicate
	case v6 && flags&unix.IFA_F_TEMPORARY != 0: // for IPv4 the same bit means "secondary"
		return temporary
	case flags&unix.IFA_F_DEPRECATED != 0:
		return deprecated
	case flags&unix.IFA_F_TENTATIVE != 0:
		return tentative
	}
	return stable
}

// source returns the source address of the default route. It asks the kernel for the route to an
// address that is reserved for documentation.
func source(v6 bool) (netip.Addr, bool) {
	far := net.IPv4(192, 0, 2, 1)
	if v6 {
		far = net.ParseIP("2001:db8::1")
	}
	routes, err := netlink.RouteGet(far)
	if err != nil || len(routes) == 0 {
		return netip.Addr{}, false
	}
	ip, ok := netip.AddrFromSlice(routes[0].Src)
	return ip.Unmap(), ok && ip.Unmap().IsGlobalUnicast()
}

// Has reports whether an interface has an address.
func (h Host) Has(ip netip.Addr) bool { return h.find(ip) != nil }

func (h Host) find(ip netip.Addr) *entry {
	for i, e := range h.entries {
		if e.ip == ip {
			return &h.entries[i]
		}
	}
	return nil
}

// Choose picks the node's address of one family. It takes the first of:
//
//  1. the previous address, if an interface still has it, even if the default
//     route now uses another interface;
//  2. the address of the default route;
//  3. the previous address although no interface has it, because a machine
//     must be able to start without its network;
//  4. the only address of the best quality.
//
// eligible filters the candidates; it excludes the addresses of pods and Services.
func (h Host) Choose(v6 bool, before []netip.Addr, eligible func(netip.Addr) bool) (netip.Addr, error) {
	last := slices.IndexFunc(before, func(ip netip.Addr) bool { return ip.Is6() == v6 })
	if last >= 0 {
		if e := h.find(before[last]); e != nil && e.quality < temporary {
			return e.ip, nil
		}
	}
	if ip, ok := h.routed(v6, eligible); ok {
		return ip, nil
	}
	if last >= 0 {
		return before[last], nil
	}
	found := h.best(v6, eligible)
	if len(found) != 1 {
		return netip.Addr{}, fmt.Errorf("no default %s route and %d addresses to choose from: give --node-ip", Family(v6), len(found))
	}
	return found[0].ip, nil
}

// routed returns the address at which machines behind the default route should reach this one. The
// route's source address is often temporary. In that case routed picks a better address of the same
// interface.
func (h Host) routed(v6 bool, eligible func(netip.Addr) bool) (netip.Addr, bool) {
	i := slices.IndexFunc(h.sources, func(ip netip.Addr) bool { return ip.Is6() == v6 && eligible(ip) })
	if i < 0 {
		return netip.Addr{}, false
	}
	from := h.find(h.sources[i])
	if from == nil {
		return netip.Addr{}, false // only a stand-in has it
	}
	if from.quality == stable {
		return from.ip, true
	}
	others := h.best(v6, func(ip netip.Addr) bool { e := h.find(ip); return e.link == from.link && eligible(ip) })
	far := func(e entry) int { // distance from the kernel's choice
		for i, bits := range []int{64, 7} { // same network; both global, or both unique local
			if network, err := from.ip.Prefix(bits); err == nil && network.Contains(e.ip) {
				return i
			}
		}
		return 2
	}
	return slices.MinFunc(others, func(a, b entry) int {
		return cmp.Or(cmp.Compare(far(a), far(b)), a.ip.Compare(b.ip))
	}).ip, true
}

// best returns the eligible addresses with the best quality.
func (h Host) best(v6 bool, eligible func(netip.Addr) bool) []entry {
	var found []entry
	for _, e := range h.entries {
		if e.ip.Is6() != v6 || !eligible(e.ip) || slices.ContainsFunc(found, func(f entry) bool { return f.ip == e.ip }) {
			continue
		}
		if len(found) > 0 && e.quality < found[0].quality {
			found = found[:0]
		}
		if len(found) == 0 || e.quality == found[0].quality {
			found = append(found, e)
		}
	}
	return found
}

// Family returns the name of an address family.
func Family(v6 bool) string {
	if v6 {
		return "IPv6"
	}
	return "IPv4"
}
