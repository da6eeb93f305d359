package api

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/netip"
	"path/filepath"
	"time"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/node/pki"
)

// Config configures the API server. Start from [DefaultConfig].
type Config struct {
	Log *slog.Logger

	EtcdSocket    string         // unix socket of the store's etcd API
	NodeIP        netip.Addr     // address at which other machines reach this server
	Port          int            // TCP port, on all addresses of the node
	ServiceCIDRs  []netip.Prefix // Service addresses, one network or one of each family
	BothFamilies  bool           // the node has IPv4 and IPv6 addresses
	ClusterDomain string         // DNS domain of the cluster
	PKI           *pki.Bundle    // certificates and keys

	// Toleration is how long pods stay on an unreachable node, unless they set their own
	// toleration. See [leastNotReady] for a node that is not ready.
	Toleration time.Duration

	// Args are the user's kube-apiserver arguments, as "flag=value" or "flag".
	Args []string

	// Minor is the Kubernetes minor version whose API and features are served: this binary's
	// version or one of the three before it. 0 means this binary's version.
	Minor int

	// Revision returns the newest revision of this node's history. It is used to recognize resource
	// versions from another history. If it is nil, all resource versions are treated as local.
	Revision func() int64
	// InSharedHistory reports whether a revision belongs to the history that all members share, and
	// whether they share one. Nil means that they do not.
	InSharedHistory func(revision int64) (holds, shared bool)

	// Cluster is the permanent, unique ID of the cluster, the same on all nodes. Objects that every
	// API server creates by itself derive their UIDs from it. If it is empty, each node generates
	// its own UIDs.
	Cluster string

	// Past returns a fingerprint of the known deletes of a key that has no value, or nil if there
	// are none. It is the same on nodes that know the same deletes. It gives a recreated object a
	// new UID.
	Past func(key string) []byte

	// CatchUp, if set, blocks until this node has all changes that another node had at the given
	// revision, or until they are no longer expected. Reads that ask for at least that revision
	// wait for it for a few seconds.
	CatchUp func(context.Context, crdt.Revision)

	// Leads reports whether this node is the leader. It must not block. The API server's
	// controllers make cluster-wide writes only on the leader, or always if Leads is nil.
	Leads func() bool

	// Leader returns the API address of the leader. It returns false if this node leads or there is
	// no leader. It is nil on a node without peers.
	Leader func() (netip.AddrPort, bool)

	// Primary returns nil if this side of a partition may decide about workloads that must not run
	// twice, or else the reason why not. It may block for a few seconds. If it is nil, this side
	// always may.
	Primary func(context.Context) error

	// Paths are extra HTTP paths, served next to the Kubernetes API. They require authentication
	// and authorization.
	Paths map[string]http.Handler

	// Filter, if set, handles each request before all other handlers.
	Filter func(http.Handler) http.Handler
}

// DefaultConfig returns the settings that do not depend on the node.
func DefaultConfig() Config {
	return Config{
		Log:           slog.New(slog.DiscardHandler),
		Port:          6443,
		ServiceCIDRs:  []netip.Prefix{netip.MustParsePrefix("10.43.0.0/16")},
		ClusterDomain: "cluster.local",
		Toleration:    5 * time.Second,
	}
}

// Validate returns all errors in the configuration.
func (c *Config) Validate() error {
	var errs []error
	add := func(format string, args ...any) { errs = append(errs, fmt.Errorf(format, args...)) }
	if c.Log == nil {
		add("no logger")
	}
	if !filepath.IsAbs(c.EtcdSocket) {
		add("etcd socket %q: must be an absolute path", c.EtcdSocket)
	}
	if !c.NodeIP.IsValid() || c.NodeIP.IsUnspecified() {
		add("node address %s: must be an address of this machine", c.NodeIP)
	}
	if c.Port < 1 || c.Port > 65535 {
		add("port %d: must be between 1 and 65535", c.Port)
	}
	if len(c.ServiceCIDRs) == 0 {
		add("service network: missing")
	}
	if c.ClusterDomain == "" {
		add("cluster domain: missing")
	}
	if c.PKI == nil {
		add("keys and certificates: missing")
	}
	if c.Toleration < 0 {
		add("toleration %s: must not be negative", c.Toleration)
	}
	return errors.Join(errs...)
}

// issuer is the name in service account tokens. It is the same on every node,
// so that each API server accepts the others' tokens.
func (c *Config) issuer() string { return "https://kubernetes.default.svc." + c.ClusterDomain }
