package sched

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"path/filepath"
	"time"

	utilnet "k8s.io/apimachinery/pkg/util/net"
)

// Config configures one leadership term. Start from [DefaultConfig].
type Config struct {
	Log *slog.Logger

	// Term identifies this term within the process. It must be greater than the previous term's
	// number.
	Term uint64

	StateDir string         // holds this term's kubeconfigs; lost on reboot
	API      netip.AddrPort // where the node's own API server listens

	// Paths of the kubeconfigs of the three identities. Their server address is ignored.
	Controllers, Scheduler, Leader string

	CACert, CAKey     string         // root of the cluster; signs certificate requests
	SignerCert        string         // the certificate of CAKey alone; needed if CACert holds several
	ServiceAccountKey string         // signs service account tokens
	ClusterCIDRs      []netip.Prefix // pod networks, at most one per IP family; each node takes a subnet
	ServiceCIDRs      []netip.Prefix
	NodePorts         utilnet.PortRange // the API server's node port range

	// NodeGrace is how long a member may run without a kubelet before its Node is marked as lost.
	// The user's node-monitor-grace-period overrides it. If Nodes is nil, it is how long a node may
	// go without a heartbeat.
	NodeGrace time.Duration

	// APIServers lists the addresses of all reachable API servers, without suspect and restarting
	// members. It must be fast and safe to call at any time. Its last non-empty result becomes the
	// endpoints of default/kubernetes.
	APIServers func() []netip.AddrPort

	// Node is the name of this node. Only its own kubelet renews its Lease.
	Node string
	// Nodes lists all members, including this node and members that are dead or have left. It must
	// be fast and safe to call at any time. If it is nil, Leases alone decide about node health, as
	// upstream.
	Nodes func() []NodeHealth
	// Remove removes a dead member from the member list after its machine was deleted. It refuses
	// to remove a reachable member. Nil disables node autoscaling.
	Remove func(ctx context.Context, node string) error
	// Changed, if not nil, signals that the result of Nodes or APIServers may have changed. This
	// term must be the channel's only reader.
	Changed <-chan struct{}

	// Component is nil while partition policies are not enforced. This side then counts as
	// primary, and pods that must not run twice are deleted after EvictionDelay.
	Component *Component

	// EvictionDelay is how long pods stay on a node that is lost or not ready before they are
	// deleted, unless they tolerate it for longer. Their substitutes start earlier.
	EvictionDelay time.Duration
	// StallGrace is how long a node whose daemon is silent stays ready.
	StallGrace time.Duration
	// ReturnGrace is how long a pod whose node is back may take to become ready before its
	// substitute takes its place.
	ReturnGrace time.Duration
	// ReturnSettle is how long a member must be back before ready substitutes end.
	ReturnSettle time.Duration
	// StartupGrace is how long the leader waits for a member that it has not seen since it started.
	// It is also how long a member that is back may take to become healthy.
	StartupGrace time.Duration

	// RebalanceAfter is how long a node must be back and steady before the pods that replaced its
	// own may move again. Zero leaves them where they are.
	RebalanceAfter time.Duration

	// MaxPause is how long this process may be paused (stopped or starved of CPU) before the term
	// ends, because another node may have taken over.
	MaxPause time.Duration
	// Awake, if not nil, returns when this process resumed after its last pause longer than
	// MaxPause, or zero if there was none. See [Pauses]. For WakeGrace after that time, no pods are
	// moved from members that seem dead. They may run on the same paused host and resume a little
	// later.
	Awake     func() time.Time
	WakeGrace time.Duration

	// Report, if not nil, is called whenever the term's report about nodes changes. It must be
	// fast.
	Report func(Report)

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
		Log:           slog.New(slog.DiscardHandler),
		API:           netip.MustParseAddrPort("127.0.0.1:6443"),
		ClusterCIDRs:  []netip.Prefix{netip.MustParsePrefix("10.42.0.0/16")},
		ServiceCIDRs:  []netip.Prefix{netip.MustParsePrefix("10.43.0.0/16")},
		NodePorts:     utilnet.PortRange{Base: 30000, Size: 2768},
		NodeGrace:     30 * time.Second,
		EvictionDelay: 5 * time.Minute,
		StallGrace:    50 * time.Second,
		ReturnSettle:  10 * time.Second,
		ReturnGrace:   30 * time.Second,
		StartupGrace:  time.Minute,
		MaxPause:      5 * time.Second,
		WakeGrace:     15 * time.Second,
		StopWithin:    5 * time.Second,
	}
}

// Validate returns all errors in the configuration.
func (c *Config) Validate() error {
	var errs []error
	add := func(format string, args ...any) { errs = append(errs, fmt.Errorf(format, args...)) }
	if c.Log == nil {
		add("no logger")
	}
	if c.Term == 0 || c.Term > maxTerm {
		add("term %d: must be between 1 and %d", c.Term, uint64(maxTerm))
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
