package etcd

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"time"

	"github.com/mootkube/moot/gossip/store"
)

// Config configures a [Server]. Start from [DefaultConfig].
type Config struct {
	// Socket is the path of the unix socket to serve on. Its directory must exist. A socket left
	// behind by a dead process is replaced. A socket that is in use is an error.
	Socket string
	// Listener, if set, is served instead of Socket. The server closes it.
	Listener net.Listener
	// Store answers the requests. The caller runs and closes it; it must outlive Run.
	Store Store
	// Log receives messages for the operator.
	Log *slog.Logger

	// Name, ClusterID and MemberID appear in Status, MemberList and response headers. The IDs must
	// not be zero.
	Name                string
	ClusterID, MemberID uint64

	// MaxRequestBytes bounds a request's keys and values.
	MaxRequestBytes int
	// MaxTxnOps bounds the compares and the operations of each branch of a transaction.
	MaxTxnOps int
	// MaxConnections bounds the connections served at a time.
	MaxConnections int
	// MaxStreams bounds the requests and watch streams open on one connection.
	MaxStreams uint32
	// MaxWatches bounds the watches open on one watch stream.
	MaxWatches int
	// ProgressInterval is how often an idle watch with progress_notify is sent the current
	// revision.
	ProgressInterval time.Duration
	// KeepAliveMinTime is the minimum interval between a client's pings. A client that pings more
	// often is disconnected.
	KeepAliveMinTime time.Duration
	// StopTimeout limits how long running requests may take after Run's context ends.
	StopTimeout time.Duration
}

// DefaultConfig returns etcd's limits where etcd has one. The request size is the exception: see
// [store.MaxRequestBytes].
func DefaultConfig() Config {
	return Config{
		Name:             "moot",
		ClusterID:        1,
		MemberID:         1,
		MaxRequestBytes:  store.MaxRequestBytes,
		MaxTxnOps:        128,
		MaxConnections:   4096,
		MaxStreams:       10_000,
		MaxWatches:       10_000,
		ProgressInterval: time.Minute,
		KeepAliveMinTime: 5 * time.Second,
		StopTimeout:      5 * time.Second,
	}
}

// Validate returns the first error in the configuration.
func (c *Config) Validate() error {
	switch {
	case c.Socket == "" && c.Listener == nil:
		return errors.New("validate etcd config: neither Socket nor Listener is set")
	case c.Socket != "" && c.Listener != nil:
		return errors.New("validate etcd config: both Socket and Listener are set")
	case len(c.Socket) > maxSocketPath:
		return fmt.Errorf("validate etcd config: socket path %q is longer than the %d bytes that the kernel allows; use a shorter directory", c.Socket, maxSocketPath)
	case c.Store == nil:
		return errors.New("validate etcd config: Store is not set")
	case c.Log == nil:
		return errors.New("validate etcd config: Log is not set")
	case c.ClusterID == 0 || c.MemberID == 0:
		return errors.New("validate etcd config: ClusterID and MemberID must not be zero")
	case c.MaxRequestBytes <= 0 || c.MaxTxnOps <= 0 || c.MaxConnections <= 0 || c.MaxStreams == 0 || c.MaxWatches <= 0:
		return errors.New("validate etcd config: every limit must be positive")
	case c.ProgressInterval <= 0 || c.KeepAliveMinTime <= 0 || c.StopTimeout <= 0:
		return errors.New("validate etcd config: every duration must be positive")
	}
	return nil
}
