package config

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"unicode"

	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/mootkube/moot/node/datadir"
	"github.com/mootkube/moot/node/join"
	"github.com/mootkube/moot/node/net/ports"
)

// Validate checks the settings and returns all errors together.
func (c *Config) Validate() error {
	var errs []error
	add := func(format string, args ...any) { errs = append(errs, fmt.Errorf(format, args...)) }
	if !filepath.IsAbs(c.DataDir) {
		add("--data-dir %q: must be an absolute path", c.DataDir)
	}
	if !filepath.IsAbs(c.StateDir) {
		add("--state-dir %q: must be an absolute path", c.StateDir)
	}
	if problems := validation.IsDNS1123Subdomain(c.NodeName); len(problems) > 0 {
		add("--node-name %q: %s", c.NodeName, problems[0])
	} else if len(c.NodeName) > validation.LabelValueMaxLength {
		add("--node-name %q: must be no more than %d characters, since it is a label of the Node", c.NodeName, validation.LabelValueMaxLength)
	}
	for _, ip := range []netip.Addr{c.NodeIP, c.NodeIP2} {
		switch {
		case !ip.IsValid(): // Complete reports why NodeIP is missing
		case ip.IsLoopback() || ip.IsUnspecified() || ip.IsMulticast() || ip.IsLinkLocalUnicast():
			add("--node-ip %s: must be an address that other machines can reach", ip)
		case !hasAddress(ip) && !slices.Contains(c.savedNodeIPs(), ip):
			add("--node-ip %s: no interface of this machine has this address", ip)
		}
	}
	if c.NodeIP2.IsValid() && c.NodeIP.Is4() == c.NodeIP2.Is4() {
		add("--node-ip %s,%s: one address must be IPv4 and the other IPv6", c.NodeIP, c.NodeIP2)
	}
	errs = append(errs, c.ValidateCIDRs()...)
	errs = append(errs, c.validatePool()...)
	errs = append(errs, c.ValidateRuntime(), c.RunOnce.validate())
	if problems := validation.IsDNS1123Subdomain(c.ClusterDomain); len(problems) > 0 {
		add("--cluster-domain %q: %s", c.ClusterDomain, problems[0])
	}
	if c.RebalanceAfter < 0 {
		add("--rebalance-after %s: must not be negative", c.RebalanceAfter)
	}
	if c.APIPort < 1 || c.APIPort > 65535 || c.APIPort == KubeletPort {
		add("--api-port %d: must be between 1 and 65535 and not the kubelet's port, %d", c.APIPort, KubeletPort)
	}
	if c.Port < 1 || c.Port > 65535 || c.Port == c.APIPort || c.Port == KubeletPort {
		add("--port %d: must be between 1 and 65535 and neither the API's nor the kubelet's port", c.Port)
	}
	if c.OverlayPort < 1 || c.OverlayPort > 65535 || c.OverlayPort == c.Port {
		add("--overlay-port %d: must be between 1 and 65535 and not the members' port", c.OverlayPort)
	}
	if c.Encrypts() && (c.EncryptionPort < 1 || c.EncryptionPort > 65535 || c.EncryptionPort == c.Port || c.EncryptionPort == c.OverlayPort) {
		add("--encryption-port %d: must be between 1 and 65535 and neither the members' port nor the overlay's", c.EncryptionPort)
	}
	if c.Join != "" {
		_, port, err := net.SplitHostPort(c.Join)
		if !datadir.IsMember(c.DataDir) && err == nil { // a member must still start with the value it joined with
			_, err = net.DefaultResolver.LookupPort(context.Background(), "tcp", port)
		}
		if err != nil || port == "" {
			add("--join %q: must be host:port of a member, such as 192.0.2.10:%d", c.Join, c.Port)
		}
	}
	for _, san := range c.TLSSANs {
		if strings.ContainsFunc(san, func(r rune) bool { return r > unicode.MaxASCII }) {
			add("--tls-san %q: certificates allow only ASCII names; write it as xn--…", san)
		}
	}
	switch c.CgroupDriver {
	case "auto", "cgroupfs", "systemd":
	default:
		add("--cgroup-driver %q: must be auto, cgroupfs or systemd", c.CgroupDriver)
	}
	return errors.Join(errs...)
}

// ValidateCIDRs checks the pod and Service networks.
func (c *Config) ValidateCIDRs() []error {
	var errs []error
	add := func(format string, args ...any) { errs = append(errs, fmt.Errorf(format, args...)) }
	check := func(flag string, networks join.Networks, bits4, bits6, least6 int) {
		if !networks.IsValid() {
			add("%s: not a network; write it like 10.42.0.0/16 or 10.42.0.0/16,fd42::/48", flag)
		}
		for _, p := range networks.All() {
			most := bits4
			if p.Addr().Is6() {
				most = bits6
			}
			switch {
			case p != p.Masked():
				add("%s %s: has host bits set; did you mean %s?", flag, p, p.Masked())
			case p.Bits() > most:
				add("%s %s: too small; /%d or larger is needed", flag, p, most)
			case p.Addr().Is6() && p.Bits() < least6:
				add("%s %s: too large; /%d or smaller is needed", flag, p, least6)
			}
			for _, ip := range c.NodeIPs() {
				if ip.IsValid() && p.Contains(ip) {
					add("%s %s: contains this node's address %s; choose another network", flag, p, ip)
				}
			}
		}
		if networks.Second.IsValid() && networks.First.Addr().Is4() == networks.Second.Addr().Is4() {
			add("%s %s: one network must be IPv4 and the other IPv6", flag, networks)
		}
	}
	check("--cluster-cidr", c.ClusterCIDR, 22, 62, 8)
	check("--service-cidr", c.ServiceCIDR, 24, 120, 108) // upstream counts addresses in 20 bits
	if c.ClusterCIDR.Overlaps(c.ServiceCIDR) {
		add("--cluster-cidr %s and --service-cidr %s overlap", c.ClusterCIDR, c.ServiceCIDR)
	}
	families := func(n join.Networks) (out []bool) {
		for _, p := range n.All() {
			out = append(out, p.Addr().Is6())
		}
		return out
	}
	if !slices.Equal(families(c.ClusterCIDR), families(c.ServiceCIDR)) {
		add("--cluster-cidr %s and --service-cidr %s: must have the same address families in the same order", c.ClusterCIDR, c.ServiceCIDR)
	}
	return errs
}

func (c *Config) validatePool() []error {
	pool := &c.LoadBalancerPool
	if pool.Empty() {
		return nil
	}
	var errs []error
	if c.LoadBalancer == ports.None {
		errs = append(errs, fmt.Errorf("--load-balancer-pool %s: conflicts with --load-balancer none, which leaves Services to another controller; set only one", pool))
	}
	for flag, networks := range map[string]join.Networks{"--cluster-cidr": c.ClusterCIDR, "--service-cidr": c.ServiceCIDR} {
		for _, network := range networks.All() {
			if pool.Overlaps(network) {
				errs = append(errs, fmt.Errorf("--load-balancer-pool %s and %s %s overlap; use addresses from the clients' network", pool, flag, network))
			}
		}
	}
	return errs
}

// ValidateRuntime checks the endpoint of an external runtime.
func (c *Config) ValidateRuntime() error {
	socket := c.ExternalRuntime()
	switch {
	case socket == "":
		return nil
	case !filepath.IsAbs(socket):
		return fmt.Errorf("--container-runtime-endpoint %q: must be a unix socket, such as unix:///run/containerd/containerd.sock", c.RuntimeEndpoint)
	case socket == c.RuntimeSocket():
		return fmt.Errorf("--container-runtime-endpoint %s: this is the daemon's own socket; omit the setting to use it", c.RuntimeEndpoint)
	}
	return nil
}
