package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
	"unicode"

	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/mootkube/moot/node/address"
	"github.com/mootkube/moot/node/fence"
	"github.com/mootkube/moot/node/join"
	"github.com/mootkube/moot/node/kubelet"
	mootnet "github.com/mootkube/moot/node/net"
	"github.com/mootkube/moot/node/net/ports"
	"github.com/mootkube/moot/node/net/proxy"
	"github.com/mootkube/moot/sched/loadbalancer"
)

// Config holds all settings of a node. The zero value is not usable; start from [DefaultConfig].
type Config struct {
	DataDir  string // survives a reboot: store, keys, images, volumes
	StateDir string // cleared by a reboot: sockets, containerd's runtime state

	NodeName      string        // Kubernetes node name; defaults to the host name
	NodeIP        netip.Addr    // address that others reach the node at; see address.Host.Choose for the default
	NodeIP2       netip.Addr    // address of the other IP family in a dual-stack cluster
	ClusterCIDR   join.Networks // pod addresses of the whole cluster
	ServiceCIDR   join.Networks // Service addresses
	ClusterDomain string        // DNS domain of the cluster

	Network     mootnet.Mode // how pods of different nodes reach each other
	OverlayPort int          // UDP port of the overlay

	Encryption     mootnet.Encryption // of pod traffic between nodes
	EncryptionPort int                // this node's UDP port for encrypted traffic

	PodSecurity PodSecurity // default level for new namespaces

	ServiceProxy  proxy.Mode // implementation of Services on this node
	ServiceXDP    bool       // with eBPF, also forward in the network driver
	NetworkPolicy bool       // enforce NetworkPolicies for this node's pods; see enforcesPolicies
	LoadBalancer  ports.Mode // which addresses LoadBalancer Services get; see loadBalancer
	// LoadBalancerPool holds the addresses that this node announces for LoadBalancer Services.
	LoadBalancerPool loadbalancer.Pool
	// CloudProvider selects who sets the Node's provider ID, zone and addresses.
	CloudProvider kubelet.CloudProvider

	RunOnce RunOnceConfig
	// RebalanceAfter is how long a node must be back before pods move back to it. Zero means never.
	RebalanceAfter time.Duration

	Port int // TCP and UDP port of all traffic between members

	// Join is the host:port of a member of the cluster to join, and empty on the first node. A node
	// that is already a member also looks for the others there. Token authenticates the node and
	// the cluster to each other.
	Join  string
	Token string
	// ShowToken makes the first node print a join token. Leave it off if others can read the
	// output.
	ShowToken bool

	APIPort int      // TCP port of the Kubernetes API
	TLSSANs []string // extra names and addresses for the API certificate; DNS names are shared with all members

	CgroupRoot   string // parent of the pods' cgroups; defaults to the root
	CgroupDriver string // "cgroupfs", "systemd" or "auto"

	// RuntimeEndpoint is the socket of an external container runtime, as unix:///PATH or a path. If
	// it is empty, the daemon uses its embedded containerd.
	RuntimeEndpoint string

	RegistryDir string // containerd hosts.toml tree with mirrors and CAs
	PeerImages  bool   // fetch images from other members, and serve images to them

	// Extra "key=value" flags for the upstream components.
	APIServerArgs  []string
	ControllerArgs []string
	SchedulerArgs  []string
	KubeletArgs    []string

	// Program is the path of the running binary, if it can also act as containerd shim and CNI
	// plugin.
	Program string

	foundIPs []netip.Addr // node addresses that were detected, not configured
}

// DefaultConfig returns the default settings.
func DefaultConfig() Config {
	return Config{
		DataDir:        "/var/lib/moot",
		StateDir:       "/run/moot",
		ClusterCIDR:    join.Networks{First: netip.MustParsePrefix("10.42.0.0/16")},
		ServiceCIDR:    join.Networks{First: netip.MustParsePrefix("10.43.0.0/16")},
		ClusterDomain:  "cluster.local",
		Network:        mootnet.ModeAuto,
		OverlayPort:    mootnet.DefaultOverlayPort,
		Encryption:     mootnet.EncryptAuto,
		EncryptionPort: mootnet.DefaultEncryptionPort,
		ServiceProxy:   proxy.Auto,
		LoadBalancer:   ports.Auto,
		NetworkPolicy:  true,
		CloudProvider:  kubelet.NoCloud,
		RunOnce:        RunOnceConfig{Lease: defaultRunLease, FenceReset: fence.ResetOff},
		RebalanceAfter: 2 * time.Minute,
		Port:           7443,
		APIPort:        6443,
		CgroupDriver:   "auto",
		RegistryDir:    "/etc/moot/certs.d",
		PeerImages:     true,
	}
}

// Complete fills in the node name and address from the host if they are unset. A member keeps the
// name it joined with, even if the host name has changed.
func (c *Config) Complete() error {
	c.moveEncryptionPort()
	m, err := c.loadMembership()
	if err != nil || m == nil {
		m = &membership{ClusterCIDR: c.ClusterCIDR, ServiceCIDR: c.ServiceCIDR}
	}
	c.keepLegacyValues(m)
	if c.NodeName == "" {
		c.NodeName = m.Name
	}
	if c.NodeName == "" {
		host, err := os.Hostname()
		if err != nil {
			return fmt.Errorf("read host name: %w; set --node-name", err)
		}
		c.NodeName = strings.ToLower(host)
	}
	if !c.NodeIP.IsValid() {
		// Use the cluster's networks, so that no pod or Service address is chosen.
		in := Config{DataDir: c.DataDir, ClusterCIDR: m.ClusterCIDR, ServiceCIDR: m.ServiceCIDR}
		ip, err := in.findNodeIP(c.ClusterCIDR.First.Addr().Is6())
		if err != nil {
			return err
		}
		c.NodeIP, c.foundIPs = ip, in.foundIPs
	}
	return nil
}

// moveEncryptionPort picks the next free port if the default encryption port collides with the
// member or overlay port. Configurations written for versions without encryption may use it.
func (c *Config) moveEncryptionPort() {
	if c.EncryptionPort != mootnet.DefaultEncryptionPort {
		return
	}
	for c.EncryptionPort == c.Port || c.EncryptionPort == c.OverlayPort {
		c.EncryptionPort++
	}
}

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
	errs = append(errs, c.validateCIDRs()...)
	errs = append(errs, c.validatePool()...)
	errs = append(errs, c.validateRuntime(), c.RunOnce.validate())
	if problems := validation.IsDNS1123Subdomain(c.ClusterDomain); len(problems) > 0 {
		add("--cluster-domain %q: %s", c.ClusterDomain, problems[0])
	}
	if c.RebalanceAfter < 0 {
		add("--rebalance-after %s: must not be negative", c.RebalanceAfter)
	}
	if c.APIPort < 1 || c.APIPort > 65535 || c.APIPort == kubeletPort {
		add("--api-port %d: must be between 1 and 65535 and not the kubelet's port, %d", c.APIPort, kubeletPort)
	}
	if c.Port < 1 || c.Port > 65535 || c.Port == c.APIPort || c.Port == kubeletPort {
		add("--port %d: must be between 1 and 65535 and neither the API's nor the kubelet's port", c.Port)
	}
	if c.OverlayPort < 1 || c.OverlayPort > 65535 || c.OverlayPort == c.Port {
		add("--overlay-port %d: must be between 1 and 65535 and not the members' port", c.OverlayPort)
	}
	if c.encrypts() && (c.EncryptionPort < 1 || c.EncryptionPort > 65535 || c.EncryptionPort == c.Port || c.EncryptionPort == c.OverlayPort) {
		add("--encryption-port %d: must be between 1 and 65535 and neither the members' port nor the overlay's", c.EncryptionPort)
	}
	if c.Join != "" {
		_, port, err := net.SplitHostPort(c.Join)
		if !c.IsMember() && err == nil { // a member must still start with the value it joined with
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

func (c *Config) validateCIDRs() []error {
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
			for _, ip := range c.nodeIPs() {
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

// loadBalancer resolves [ports.Auto]. With a cloud provider Moot leaves LoadBalancer Services to
// the cloud, unless an address pool is configured.
func (c *Config) loadBalancer() ports.Mode {
	switch {
	case c.LoadBalancer != ports.Auto:
		return c.LoadBalancer
	case c.CloudProvider == kubelet.ExternalCloud && c.LoadBalancerPool.Empty():
		return ports.None
	default:
		return ports.Nodes
	}
}

// KubeconfigPath is where the administrator's kubeconfig is written, mode 0600.
func (c *Config) KubeconfigPath() string { return filepath.Join(c.DataDir, "kubeconfig") }

// StatusSocket is where a running node answers `moot status`.
func (c *Config) StatusSocket() string { return filepath.Join(c.StateDir, "moot.sock") }

// RuntimeSocket is the container runtime's socket, or a link to it if the runtime is external.
func (c *Config) RuntimeSocket() string { return filepath.Join(c.StateDir, "containerd.sock") }

// cniConfDir is where the container runtime finds the pod network's configuration.
func (c *Config) cniConfDir() string { return filepath.Join(c.DataDir, "cni") }

// EtcdSocket is where the store serves the etcd API.
func (c *Config) EtcdSocket() string { return filepath.Join(c.StateDir, "etcd.sock") }

// nodeIPs returns the node's addresses, starting with the cluster's primary IP family.
func (c *Config) nodeIPs() []netip.Addr {
	all := []netip.Addr{c.NodeIP}
	if c.NodeIP2.IsValid() {
		all = append(all, c.NodeIP2)
		if c.ClusterCIDR.IsValid() && c.NodeIP.Is6() != c.ClusterCIDR.First.Addr().Is6() {
			slices.Reverse(all)
		}
	}
	return all
}

// dnsServiceIPs returns the tenth address of each Service network, as in other distributions.
func (c *Config) dnsServiceIPs() []netip.Addr { return c.serviceIPs(10) }

// serviceIPs is the n-th address of each Service network.
func (c *Config) serviceIPs(n int) []netip.Addr {
	var out []netip.Addr
	for _, p := range c.ServiceCIDR.All() {
		out = append(out, nthAddress(p, n))
	}
	return out
}

// secondServiceIP returns the API's address in the second Service network, if any, as a certificate
// SAN.
func (c *Config) secondServiceIP() []string {
	var out []string
	for _, ip := range c.serviceIPs(1)[1:] {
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

// completeNodeIPs gives the node an address in each IP family of the cluster, and saves the
// addresses. The cluster's networks must be known.
func (c *Config) completeNodeIPs() error {
	if err := c.findMissingNodeIPs(); err != nil {
		return err
	}
	return c.saveNodeIPs(c.nodeIPs())
}

func (c *Config) findMissingNodeIPs() error {
	for _, p := range c.ClusterCIDR.All() {
		v6 := p.Addr().Is6()
		if slices.ContainsFunc(c.nodeIPs(), func(a netip.Addr) bool { return a.Is6() == v6 }) {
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

// nodeIPFile stores the addresses of the last start.
func (c *Config) nodeIPFile() string { return filepath.Join(c.DataDir, "node-ip") }

func (c *Config) pkiDir() string { return filepath.Join(c.DataDir, "pki") }

func (c *Config) apiAddr() netip.AddrPort { return netip.AddrPortFrom(c.NodeIP, uint16(c.APIPort)) } //nolint:gosec // Validate bounds the port

func (c *Config) peerAddr() netip.AddrPort { return netip.AddrPortFrom(c.NodeIP, uint16(c.Port)) } //nolint:gosec // Validate bounds the port
