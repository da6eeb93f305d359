package sched

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"path/filepath"
	"time"

	utilnet "k8s.io/apimachinery/pkg/util/net"

	"github.com/mootkube/moot/sched/nodes"
)

// Config configures one tenure. Start from [DefaultConfig].
type Config struct {
	nodes.Config

	StateDir string         // holds this tenure's kubeconfigs; lost on reboot
	API      netip.AddrPort // where the node's own API server listens

	// Paths of the kubeconfigs of the three identities. Their server address is ignored.
	Controllers, Scheduler, Leader string

	CACert, CAKey     string         // root of the cluster; signs certificate requests
	SignerCert        string         // the certificate of CAKey alone; needed if CACert holds several
	ServiceAccountKey string         // signs service account tokens
	ClusterCIDRs      []netip.Prefix // pod networks, at most one per IP family; each node takes a subnet
	ServiceCIDRs      []netip.Prefix
	NodePorts         utilnet.PortRange // the API server's node port range

	// APIServers lists the addresses of all reachable API servers, without suspect and restarting
	// members. It must be fast and safe to call at any time. Its last non-empty result becomes the
	// endpoints of default/kubernetes.
	APIServers func() []netip.AddrPort

	// Remove removes a dead member from the member list after its machine was deleted. It refuses
	// to remove a reachable member. Nil disables node autoscaling.
	Remove func(ctx context.Context, node string) error
	// Changed, if not nil, signals that the result of Nodes or APIServers may have changed. This
	// tenure must be the channel's only reader.
	Changed <-chan struct{}

	// MaxPause is how long this process may be paused (stopped or starved of CPU) before the tenure
	// ends, because another node may have taken over.
	MaxPause time.Duration
	// The user's arguments, "flag=value" or "flag", for upstream's own flags.
	ControllerArgs, SchedulerArgs []string

	// Exits, if not nil, catches upstream's attempts to exit the process.
	Exits *Exits

	// StopWithin limits how long Run waits for the controllers after it has revoked their API
	// access. Goroutines that have not returned by then are abandoned.
	StopWithin time.Duration
}

// DefaultConfig returns the settings that do not depend on the node.
func DefaultConfig() Config {
	return Config{
		Config:       nodes.DefaultConfig(),
		API:          netip.MustParseAddrPort("127.0.0.1:6443"),
		ClusterCIDRs: []netip.Prefix{netip.MustParsePrefix("10.42.0.0/16")},
		ServiceCIDRs: []netip.Prefix{netip.MustParsePrefix("10.43.0.0/16")},
		NodePorts:    utilnet.PortRange{Base: 30000, Size: 2768},
		MaxPause:     5 * time.Second,
		StopWithin:   5 * time.Second,
	}
}

// Validate returns all errors in the configuration.
func (c *Config) Validate() error {
	var errs []error
	add := func(format string, args ...any) { errs = append(errs, fmt.Errorf(format, args...)) }
	if c.Log == nil {
		add("no logger")
	}
	if c.Tenure == 0 || c.Tenure > maxTenure {
		add("tenure %d: must be between 1 and %d", c.Tenure, uint64(maxTenure))
	}
	if !c.API.IsValid() {
		add("address of the API server: missing")
	}
	for name, path := range map[string]string{
		"state directory": c.StateDir, "kubeconfig of the controllers": c.Controllers,
		"kubeconfig of the scheduler": c.Scheduler, "kubeconfig of the leader": c.Leader,
		"CA certificate": c.CACert, "CA key": c.CAKey, "service account key": c.ServiceAccountKey,
	} {
		if !filepath.IsAbs(path) {
			add("%s %q: must be an absolute path", name, path)
		}
	}
	if len(c.ClusterCIDRs) == 0 || len(c.ServiceCIDRs) == 0 {
		add("cluster and service networks: missing")
	}
	if c.NodePorts.Size < 1 {
		add("range of node ports: missing")
	}
	if c.NodeGrace < 2*nodeCheckPeriod {
		add("grace of a silent node %s: must be at least %s", c.NodeGrace, 2*nodeCheckPeriod)
	}
	if c.Nodes != nil && c.Node == "" {
		add("name of this node: missing")
	}
	if c.EvictionDelay < 0 || c.StallGrace < 0 || c.ReturnGrace < 0 || c.StartupGrace < 0 || c.WakeGrace < 0 {
		add("eviction delay %s, stall grace %s, return grace %s, startup grace %s, grace after a pause %s: must not be negative",
			c.EvictionDelay, c.StallGrace, c.ReturnGrace, c.StartupGrace, c.WakeGrace)
	}
	if c.MaxPause <= 0 || c.MaxPause >= c.NodeGrace {
		add("longest pause %s: must be positive and less than the grace of a silent node, %s", c.MaxPause, c.NodeGrace)
	}
	if c.APIServers == nil {
		add("list of API servers: missing")
	}
	if c.StopWithin <= 0 {
		add("stop timeout %s: must be positive", c.StopWithin)
	}
	return errors.Join(errs...)
}
