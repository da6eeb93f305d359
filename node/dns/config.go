package dns

import (
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"path/filepath"
)

// Config configures a node's DNS server. Start from [DefaultConfig].
type Config struct {
	NodeName   string
	Listen     []netip.Addr // addresses on this host, port 53 by the default Corefile; pods must reach them
	Service    []netip.Addr // cluster IPs of the DNS Service
	Domain     string       // the cluster's domain
	Kubeconfig string       // of a member of pki.GroupDNS, see [Objects]
	StateDir   string       // where the last configuration that loaded is kept
	ResolvConf []string     // resolver configurations of the host, best first
	// Suspicion rates the reachability of the node that has an address: 0 is reachable, and higher is
	// worse. It is called for every address in an answer for the cluster's zones.
	Suspicion func(netip.Addr) int
	// Idle, if set, receives the error of each failed attempt to start serving, for example because
	// another program has the port.
	Idle func(error)
	// RestoreKlog is called after every load of a configuration, to restore klog's global logger.
	// CoreDNS always replaces it.
	RestoreKlog func()
	Log         *slog.Logger
}

// DefaultConfig returns a configuration with the usual paths, in which all nodes are reachable.
func DefaultConfig() Config {
	return Config{
		Domain:     "cluster.local",
		StateDir:   "/var/lib/moot/dns",
		ResolvConf: HostResolvConfs(),
		Suspicion:  func(netip.Addr) int { return 0 },
		Log:        slog.Default(),
	}
}

// Validate returns all errors in the configuration.
func (c *Config) Validate() error {
	var errs []error
	add := func(format string, args ...any) { errs = append(errs, fmt.Errorf(format, args...)) }
	if c.NodeName == "" {
		add("node name: not set")
	}
	if len(c.Listen) == 0 {
		add("listen addresses: none")
	}
	for _, a := range c.Listen {
		if !a.IsValid() || a.IsUnspecified() || a.IsLoopback() || a.IsLinkLocalUnicast() {
			add("listen address %s: not one pods can reach", a)
		}
	}
	if c.Domain == "" {
		add("domain: not set")
	}
	for _, path := range append([]string{c.Kubeconfig, c.StateDir}, c.ResolvConf...) {
		if !filepath.IsAbs(path) {
			add("path %q: must be absolute", path)
		}
	}
	if c.Suspicion == nil || c.Log == nil {
		add("reachability function or logger: not set")
	}
	return errors.Join(errs...)
}
