package config

import (
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/mootkube/moot/node/address"
	"github.com/mootkube/moot/node/atomicfile"
)

// NodeIPs returns the node's addresses, starting with the cluster's primary IP family.
func (c *Config) NodeIPs() []netip.Addr {
	all := []netip.Addr{c.NodeIP}
	if c.NodeIP2.IsValid() {
		all = append(all, c.NodeIP2)
		if c.ClusterCIDR.IsValid() && c.NodeIP.Is6() != c.ClusterCIDR.First.Addr().Is6() {
			slices.Reverse(all)
		}
	}
	return all
}

// APIAddr is where others reach the Kubernetes API.
func (c *Config) APIAddr() netip.AddrPort { return netip.AddrPortFrom(c.NodeIP, uint16(c.APIPort)) }

// PeerAddr is where other members reach this one.
func (c *Config) PeerAddr() netip.AddrPort { return netip.AddrPortFrom(c.NodeIP, uint16(c.Port)) }

// DNSServiceIPs returns the tenth address of each Service network, as in other distributions.
func (c *Config) DNSServiceIPs() []netip.Addr { return c.ServiceIPs(10) }

// ServiceIPs is the n-th address of each Service network.
func (c *Config) ServiceIPs(n int) []netip.Addr {
	var out []netip.Addr
	for _, p := range c.ServiceCIDR.All() {
		out = append(out, nthAddress(p, n))
	}
	return out
}

// SecondServiceIP returns the API's address in the second Service network, if any, as a certificate
// SAN.
func (c *Config) SecondServiceIP() []string {
	var out []string
	for _, ip := range c.ServiceIPs(1)[1:] {
		out = append(out, ip.String())
	}
	return out
}

func nthAddress(p netip.Prefix, n int) netip.Addr {
	addr := p.Masked().Addr()
	for range n {
		addr = addr.Next()
	}
	return addr
}

// CompleteNodeIPs gives the node an address in each IP family of the cluster, and saves the
// addresses. The cluster's networks must be known.
func (c *Config) CompleteNodeIPs() error {
	if err := c.findMissingNodeIPs(); err != nil {
		return err
	}
	return c.SaveNodeIPs(c.NodeIPs())
}

func (c *Config) findMissingNodeIPs() error {
	for _, p := range c.ClusterCIDR.All() {
		v6 := p.Addr().Is6()
		if slices.ContainsFunc(c.NodeIPs(), func(a netip.Addr) bool { return a.Is6() == v6 }) {
			continue
		}
		ip, err := c.findNodeIP(v6)
		if err != nil {
			return fmt.Errorf("the cluster's pods have %s addresses, so its nodes need one: %w", address.Family(v6), err)
		}
		c.NodeIP2 = ip
	}
	return nil
}

// savedNodeIPs returns the addresses of the last start, or nil before the first.
func (c *Config) savedNodeIPs() []netip.Addr {
	data, err := os.ReadFile(c.nodeIPFile())
	if err != nil {
		return nil
	}
	var saved []netip.Addr
	for text := range strings.SplitSeq(strings.TrimSpace(string(data)), ",") {
		if ip, err := netip.ParseAddr(text); err == nil {
			saved = append(saved, ip)
		}
	}
	return saved
}

// SaveNodeIPs saves the addresses for the next start, when the network may still be down, for
// example after a power failure.
func (c *Config) SaveNodeIPs(ips []netip.Addr) error {
	text := savedText(ips)
	if have, err := os.ReadFile(c.nodeIPFile()); err == nil && string(have) == text {
		return nil
	}
	if err := atomicfile.Write(c.nodeIPFile(), []byte(text), 0o600); err != nil {
		return fmt.Errorf("save node addresses: %w", err)
	}
	return nil
}

// savedText formats addresses for the file that savedNodeIPs reads.
func savedText(ips []netip.Addr) string {
	parts := make([]string, 0, len(ips))
	for _, ip := range ips {
		parts = append(parts, ip.String())
	}
	return strings.Join(parts, ",") + "\n"
}

// hasAddress reports whether an interface of this machine has the address.
func hasAddress(ip netip.Addr) bool {
	host, err := address.ReadHost()
	return err == nil && host.Has(ip)
}

// findNodeIP picks the address that the node is reached at; see [address.Host.Choose].
func (c *Config) findNodeIP(v6 bool) (netip.Addr, error) {
	host, err := address.ReadHost()
	if err != nil {
		return netip.Addr{}, fmt.Errorf("%w; set --node-ip", err)
	}
	ip, err := host.Choose(v6, c.savedNodeIPs(), c.MayBeNodeIP)
	if err != nil {
		return netip.Addr{}, err
	}
	c.foundIPs = append(c.foundIPs, ip)
	return ip, nil
}

// MayBeNodeIP reports whether an address of this machine could be the node's.
func (c *Config) MayBeNodeIP(ip netip.Addr) bool { return ip.IsGlobalUnicast() && !c.ownsAddress(ip) }

// ownsAddress reports whether ip is in the pod or Service network.
func (c *Config) ownsAddress(ip netip.Addr) bool {
	return c.ClusterCIDR.Contains(ip) || c.ServiceCIDR.Contains(ip)
}

// Detected reports whether a node address was detected, and not configured.
func (c *Config) Detected(ip netip.Addr) bool { return slices.Contains(c.foundIPs, ip) }
