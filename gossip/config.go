package gossip

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"time"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/ping"
	"github.com/mootkube/moot/gossip/store"
)

// Config configures an [Agent]. Start from [DefaultConfig].
type Config struct {
	// Name is the node's name, unique in the cluster. The certificate of
	// Identity carries it as common name.
	Name string
	// Number goes into the node's revisions; unique in the cluster.
	Number crdt.NodeNumber
	// StartTime is the daemon's start time by its own clock. The agent corrects it if a member with a
	// later start time has been running longer. The live member with the earliest start time leads.
	StartTime crdt.Timestamp
	// Cluster is the cluster ID. Members of another cluster are refused.
	Cluster string
	// Version is the binary's version. Members of another major version are refused.
	Version string

	// Bind is the address of the gossip port, TCP and UDP. Advertise is the address at which peers
	// reach it; the zero value means Bind. API is the address of this node's API server, which
	// peers read from the serf tags.
	Bind, Advertise, API netip.AddrPort

	// Identity returns this node's certificate and key, and the peer CA. It is called for every
	// handshake, so keys can rotate without a restart.
	Identity func() (*tls.Certificate, *x509.CertPool, error)
	// Machine is the machine ID in this node's certificate. Removed reports whether a machine was
	// removed from the cluster. It gets the whole ID or its first 16 characters.
	Machine string
	Removed func(machine string) bool
	// RemovedAt reports whether an address belongs to a removed machine and to no current member.
	RemovedAt func(netip.Addr) bool
	// Boot is the ID with which this machine's fence answers pings, or zero if it has no fence.
	Boot ping.Boot
	// Keys are the gossip keys, 32 bytes each. The first encrypts, all decrypt.
	Keys [][]byte
	// Seeds returns addresses of members to try, in addition to those in the member records. The
	// result may be empty and may include this node's own address.
	Seeds func() []netip.AddrPort

	// Store is the store to replicate.
	Store Replica
	// Shared is the store behind Store. If it is set, the members share one history as soon as all
	// live members support that; see package history. If it is nil, each member assigns its own
	// revisions.
	Shared *store.Store
	// Join handles a connection from a node that wants to become a member. The connection uses TLS
	// with this node's certificate; the client is unauthenticated. Join owns the connection and
	// runs in a separate goroutine. Run waits for it, so it must return once the connection is
	// closed. If Join is nil, such connections are closed.
	Join func(net.Conn)
	// Handlers serve members' streams of other protocols, each in a separate goroutine. A stream is
	// closed when its handler returns.
	Handlers map[string]func(context.Context, net.Conn)

	// Network carries the traffic: nil for real sockets.
	Network Network
	// Now reads the wall clock.
	Now func() time.Time
	// Log receives what an operator should know.
	Log *slog.Logger

	// AckWait is how long a write waits for the first peer before it is acknowledged with only the
	// local copy.
	AckWait time.Duration
	// Heartbeat is the heartbeat interval of a replication stream. This node suspects a peer that
	// has been silent for SuspectAfter. It accepts serf's report that a peer has failed after
	// DeadAfter of silence.
	Heartbeat, SuspectAfter, DeadAfter time.Duration
	// Lease is how long the leader of the shared history may continue without an answer from a
	// member of its term.
	Lease time.Duration
	// CatchUpWait limits how long CatchUp waits for each member.
	CatchUpWait time.Duration
	// Mesh is the largest cluster size at which all members tail each other. In larger clusters
	// each member tails Degree others.
	Mesh, Degree int
}

// DefaultConfig returns the defaults. The caller must still set Name, Number, StartTime, Cluster,
// Version, Bind, Identity, Keys and Store.
func DefaultConfig() Config {
	return Config{
		Seeds:        func() []netip.AddrPort { return nil },
		Removed:      func(string) bool { return false },
		RemovedAt:    func(netip.Addr) bool { return false },
		Now:          time.Now,
		Log:          slog.New(slog.DiscardHandler),
		AckWait:      500 * time.Millisecond,
		Heartbeat:    250 * time.Millisecond,
		SuspectAfter: 800 * time.Millisecond,
		DeadAfter:    2500 * time.Millisecond,
		Lease:        1200 * time.Millisecond,
		CatchUpWait:  3 * time.Second,
		Mesh:         10,
		Degree:       5,
	}
}

// Validate returns the first error in the configuration.
func (c Config) Validate() error {
	switch {
	case c.Name == "" || len(c.Name) > 128:
		return fmt.Errorf("validate gossip config: name %q must have 1 to 128 bytes", c.Name)
	case c.Number == 0:
		return errors.New("validate gossip config: no node number")
	case c.StartTime == 0:
		return errors.New("validate gossip config: no start time")
	case c.Cluster == "" || len(c.Cluster) > 200:
		return fmt.Errorf("validate gossip config: cluster id %q must have 1 to 200 bytes", c.Cluster)
	case !c.Bind.IsValid():
		return errors.New("validate gossip config: no address to bind")
	case c.Identity == nil || c.Store == nil || c.Now == nil || c.Log == nil || c.Seeds == nil || c.Removed == nil || c.RemovedAt == nil:
		return errors.New("validate gossip config: no identity, store, clock, logger, seeds or removed machines")
	case c.AckWait <= 0 || c.Heartbeat <= 0 || c.CatchUpWait <= 0:
		return errors.New("validate gossip config: a wait is not positive")
	case c.Lease < 2*c.Heartbeat:
		return fmt.Errorf("validate gossip config: lease of %v is below two heartbeats of %v", c.Lease, c.Heartbeat)
	case c.SuspectAfter < 2*c.Heartbeat:
		return fmt.Errorf("validate gossip config: suspect after %v is below two heartbeats of %v", c.SuspectAfter, c.Heartbeat)
	case c.DeadAfter < 2*c.SuspectAfter:
		return fmt.Errorf("validate gossip config: dead after %v is below twice the time to suspect, %v", c.DeadAfter, c.SuspectAfter)
	case c.Mesh < 2 || c.Degree < 2:
		return errors.New("validate gossip config: mesh and degree are at least 2")
	}
	return validKeys(c.Keys)
}

func validKeys(keys [][]byte) error {
	if len(keys) == 0 {
		return errors.New("validate gossip keys: there are none")
	}
	for i, key := range keys {
		if len(key) != 32 {
			return fmt.Errorf("validate gossip keys: key %d has %d bytes, not 32", i, len(key))
		}
	}
	return nil
}
