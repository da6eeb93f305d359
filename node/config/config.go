// Package config holds the settings of a node, with their defaults, their validation and the paths
// and addresses that follow from them. Package main fills a [Config] from flags and the configuration
// file, and [Config.Settle] completes it. It starts no goroutines.
package config

import (
	"fmt"
	"net/netip"
	"os"
	"strings"
	"time"

	"github.com/mootkube/moot/node/datadir"
	"github.com/mootkube/moot/node/fence"
	"github.com/mootkube/moot/node/join"
	"github.com/mootkube/moot/node/kubelet"
	mootnet "github.com/mootkube/moot/node/net"
	"github.com/mootkube/moot/node/net/ports"
	"github.com/mootkube/moot/node/net/proxy"
	"github.com/mootkube/moot/sched/loadbalancer"
)

// Config holds all settings of a node. The zero value is not usable; start from [Default].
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
	NetworkPolicy bool       // enforce NetworkPolicies for this node's pods; see EnforcesPolicies
	LoadBalancer  ports.Mode // which addresses LoadBalancer Services get; see LoadBalancerMode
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

// Default returns the default settings.
func Default() Config {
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
	m, err := datadir.LoadMembership(c.DataDir)
	if err != nil || m == nil {
		m = &datadir.Membership{ClusterCIDR: c.ClusterCIDR, ServiceCIDR: c.ServiceCIDR}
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

// LoadBalancerMode resolves [ports.Auto]. With a cloud provider Moot leaves LoadBalancer Services to
// the cloud, unless an address pool is configured.
func (c *Config) LoadBalancerMode() ports.Mode {
	switch {
	case c.LoadBalancer != ports.Auto:
		return c.LoadBalancer
	case c.CloudProvider == kubelet.ExternalCloud && c.LoadBalancerPool.Empty():
		return ports.None
	default:
		return ports.Nodes
	}
}

// Encrypts reports whether pod traffic between nodes is to be encrypted.
func (c *Config) Encrypts() bool {
	return c.Encryption.On() && c.Network != mootnet.ModeNone
}

// EnforcesPolicies reports whether this daemon enforces NetworkPolicies. With a third-party pod
// network, that network enforces them.
func (c *Config) EnforcesPolicies() bool { return c.NetworkPolicy && c.Network != mootnet.ModeNone }

// KubeletPort is the TCP port of the kubelet.
const KubeletPort = 10250
