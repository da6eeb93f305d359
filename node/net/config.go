package net

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"path/filepath"
	"slices"

	"github.com/containernetworking/cni/libcni"
)

// Config configures a node's network agent. Start from [DefaultConfig].
type Config struct {
	NodeName     string
	NodeIPs      []netip.Addr   // this node's addresses, at most one per family
	ClusterCIDRs []netip.Prefix // all pods of the cluster, at most one per family
	Kubeconfig   string         // of a client that may change Nodes, evict pods and record Events
	Mode         Mode
	OverlayPort  int    // UDP port of the overlay, the same on all nodes
	CNIConfFile  string // written once the node's pod network is known
	// RuntimeConfDir is the directory that the container runtime reads. It is either a separate
	// directory, which gets a copy of CNIConfFile, or the directory of CNIConfFile, where the
	// runtime takes the first file by name.
	RuntimeConfDir string
	CNIDataDir     string // where the plugin records the addresses of pods
	PolicySocket   string // where the plugin waits for a pod's NetworkPolicies; empty to skip that
	CNICacheDir    string // where the container runtime caches its CNI requests and results
	MTU            int    // of pods' interfaces; 0 takes it from the interface of the node's address

	// Encryption needs Members, which lists the members and their keys.
	Encryption     Encryption
	EncryptionPort int
	Members        func(context.Context) ([]Member, error)
	MembersChanged <-chan struct{}
	KeyDir         string // holds this node's key and the list of nodes reached with encryption
	Helper         string // binary that runs WireGuard if the kernel lacks it
	EncryptionLog  string // log file of that binary

	// APIPort is where the node's API server listens, which pods need.
	APIPort int

	// Number returns the node's number in the cluster, counting from 1. It selects the node's
	// subnet of ClusterCIDRs.
	Number func() int
	// Replace changes the pod networks of this node's Node, which the API does not allow. If the
	// current networks differ from the argument from, it must change nothing and may return an
	// error.
	Replace func(ctx context.Context, from, to []string) error

	Log *slog.Logger
}

// DefaultConfig returns a configuration with the usual paths.
func DefaultConfig() Config {
	return Config{
		Mode:           ModeAuto,
		OverlayPort:    DefaultOverlayPort,
		CNIConfFile:    "/etc/cni/net.d/10-moot.conflist",
		RuntimeConfDir: "/var/lib/moot/cni",
		CNIDataDir:     "/run/moot/cni",
		CNICacheDir:    libcni.CacheDir,
		APIPort:        6443,
		Encryption:     EncryptNone,
		EncryptionPort: DefaultEncryptionPort,
		Number:         func() int { return 1 },
		Log:            slog.Default(),
	}
}

// DefaultOverlayPort is Linux's default port for VXLAN.
const DefaultOverlayPort = 8472

// Validate returns all errors in the configuration.
func (c *Config) Validate() error {
	var errs []error
	add := func(format string, args ...any) { errs = append(errs, fmt.Errorf(format, args...)) }
	if c.NodeName == "" {
		add("node name: not set")
	}
	if len(c.NodeIPs) == 0 || slices.ContainsFunc(c.NodeIPs, func(a netip.Addr) bool { return !a.IsValid() }) {
		add("node address: not set")
	}
	if len(c.ClusterCIDRs) == 0 {
		add("cluster CIDR: not set")
	}
	for i, p := range c.ClusterCIDRs {
		if !p.IsValid() || p != p.Masked() || p.Bits() > nodeBits(p) {
			add("cluster CIDR %s: not a network address with room for nodes", p)
		}
		if slices.ContainsFunc(c.ClusterCIDRs[:i], func(o netip.Prefix) bool { return o.Addr().Is6() == p.Addr().Is6() }) {
			add("cluster CIDR %s: only one per address family is allowed", p)
		}
	}
	for _, path := range []string{c.Kubeconfig, c.CNIConfFile, c.RuntimeConfDir, c.CNIDataDir, c.CNICacheDir} {
		if !filepath.IsAbs(path) {
			add("path %q: must be absolute", path)
		}
	}
	if c.Mode != ModeAuto && c.Mode != ModeVXLAN && c.Mode != ModeNone {
		add("mode %q: must be auto, vxlan or none", c.Mode)
	}
	if c.OverlayPort < 1 || c.OverlayPort > 65535 {
		add("overlay port %d: out of range", c.OverlayPort)
	}
	if c.encrypts() && (c.Members == nil || !filepath.IsAbs(c.KeyDir) || !filepath.IsAbs(c.Helper) || !filepath.IsAbs(c.EncryptionLog)) {
		add("encryption: members, key directory, helper binary or log file: not set")
	}
	if c.encrypts() && (c.EncryptionPort < 1 || c.EncryptionPort > 65535 || c.EncryptionPort == c.OverlayPort) {
		add("encryption port %d: out of range, or the same as the overlay port", c.EncryptionPort)
	}
	if c.APIPort < 1 || c.APIPort > 65535 {
		add("API port %d: out of range", c.APIPort)
	}
	if c.MTU < 0 || c.MTU > 65535 {
		add("MTU %d: out of range", c.MTU)
	}
	if c.Number == nil || c.Log == nil {
		add("number or logger: not set")
	}
	return errors.Join(errs...)
}

func (c *Config) encrypts() bool { return c.Encryption.On() && c.Mode != ModeNone }

// local returns this node's end of the overlay: its address in the family of the first cluster
// CIDR, or else its first address.
func (c *Config) local() netip.Addr {
	if a, ok := ofFamily(c.NodeIPs, c.ClusterCIDRs[0].Addr().Is6()); ok {
		return a
	}
	return c.NodeIPs[0]
}
