package cni

import (
	"errors"
	"fmt"
	"net"
	"slices"

	current "github.com/containernetworking/cni/pkg/types/100"
	"github.com/vishvananda/netlink"

	"github.com/mootkube/moot/node/net/host"
)

// checkPod checks the pod's end of the veth pair. It runs in the pod's namespace.
func checkPod(ifName string, want []*current.IPConfig) error {
	link, err := netlink.LinkByName(ifName)
	if err != nil {
		return fmt.Errorf("find interface %s: %w", ifName, err)
	}
	if link.Attrs().Flags&net.FlagUp == 0 {
		return fmt.Errorf("interface %s is down", ifName)
	}
	addrs, err := netlink.AddrList(link, netlink.FAMILY_ALL)
	if err != nil {
		return fmt.Errorf("list addresses of %s: %w", ifName, err)
	}
	for _, w := range want {
		if !slices.ContainsFunc(addrs, func(a netlink.Addr) bool { return a.IP.Equal(w.Address.IP) }) {
			return fmt.Errorf("interface %s lacks address %s", ifName, w.Address.IP)
		}
		routes, err := netlink.RouteList(link, familyNumber(w.Address.IP))
		if err != nil {
			return fmt.Errorf("list routes of %s: %w", ifName, err)
		}
		if !slices.ContainsFunc(routes, func(r netlink.Route) bool { return r.Gw.Equal(w.Gateway) }) {
			return fmt.Errorf("interface %s has no route through %s", ifName, w.Gateway)
		}
	}
	return nil
}

// checkHost checks the host's side of a sandbox.
func (n *network) checkHost(containerID, ifName string, result *current.Result) error {
	if len(result.Interfaces) == 0 {
		return errors.New("check network: the previous result names no interface")
	}
	name := result.Interfaces[0].Name
	link, err := netlink.LinkByName(name)
	if err != nil {
		return fmt.Errorf("find interface %s: %w", name, err)
	}
	for _, c := range result.IPs {
		routes, err := netlink.RouteGet(c.Address.IP)
		if err != nil {
			return fmt.Errorf("find route to %s: %w", c.Address.IP, err)
		}
		if len(routes) == 0 || routes[0].LinkIndex != link.Attrs().Index {
			return fmt.Errorf("the route to %s does not use interface %s", c.Address.IP, name)
		}
	}
	if n.masquerade {
		if there, err := host.Masquerades(n.subnets); err != nil || !there {
			return errors.Join(errors.New("pods' packets are not masqueraded"), err)
		}
	}
	return host.CheckPorts(n.pod(containerID, ifName, result.IPs))
}

func familyNumber(addr net.IP) int {
	if addr.To4() != nil {
		return netlink.FAMILY_V4
	}
	return netlink.FAMILY_V6
}
