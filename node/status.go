package node

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/http"
	"net/http/pprof"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/mootkube/moot/gossip"
	mootnet "github.com/mootkube/moot/node/net"
	"github.com/mootkube/moot/node/net/proxy"
	"github.com/mootkube/moot/node/once"
	"github.com/mootkube/moot/node/pki/rotation"
	"github.com/mootkube/moot/sched"
)

// Status is the status of a running node, as `moot status` shows it.
type Status struct {
	Node       string            `json:"node"`
	Address    string            `json:"address"`
	Versions   Versions          `json:"versions"`
	Started    time.Time         `json:"started"`
	Ready      bool              `json:"ready"`              // the node became ready after this start; its Node object has the current state
	Reason     string            `json:"reason,omitempty"`   // why the node is not ready
	Degraded   []string          `json:"degraded,omitempty"` // components that are not running, with reasons
	Warnings   []string          `json:"warnings,omitempty"` // problems for the administrator
	Components []ComponentStatus `json:"parts"`
	Store      StoreStatus       `json:"store"`
	Services   proxy.Serving     `json:"services"` // the Service proxy in use
	// Encryption describes which nodes' traffic is encrypted. It is nil if none is.
	Encryption *mootnet.Encrypted `json:"encryption,omitempty"`

	// This node's view of the cluster: leader, digest, members and more.
	gossip.Status
	Advice    string           `json:"advice,omitempty"`   // what to do when no other member is found
	Conflicts int              `json:"conflicts"`          // number that moot conflicts lists
	Rotation  *rotation.Status `json:"rotation,omitempty"` // the key rotation in progress, if any

	// RunOnce says which side this node is on, for workloads that must not run twice.
	RunOnce *RunOnceStatus `json:"runOnce,omitempty"`

	// Scaling is the autoscaling status. It is nil without a provider.
	Scaling *Scaling `json:"scaling,omitempty"`
	// Leading is the leader's report. It is nil unless this node is the leader.
	Leading *sched.Report `json:"leading,omitempty"`
}

// MemberStatus is a member and the replication between it and this node.
type MemberStatus = gossip.MemberStatus

// Scaling is the leader's autoscaling status.
type Scaling = sched.Scaling

// RunOnceStatus says which side a node is on, and what that means for its pods.
type RunOnceStatus = once.Status

// ComponentStatus is the startup time of one component of the daemon.
type ComponentStatus struct {
	Name    string  `json:"name"`
	Seconds float64 `json:"seconds"` // from its start until it was ready
}

// StoreStatus is the state of the local replica.
type StoreStatus struct {
	Revision          int64 `json:"revision"`
	CompactedRevision int64 `json:"compactedRevision"`
	Bytes             int64 `json:"bytes"` // on disk
}

// board holds the status that components update and `moot status` reads.
type board struct {
	mu         sync.Mutex
	status     Status
	fillStatus func(*Status) // fills in the fields that are computed on each read
	started    bool          // startup is complete, possibly with degraded components
}

func (b *board) setFillStatus(fillStatus func(*Status)) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.fillStatus = fillStatus
}

// setDegraded records why the node runs without a component. An empty why clears the entry.
func (b *board) setDegraded(name, why string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.status.Degraded = slices.DeleteFunc(b.status.Degraded, func(d string) bool { return strings.HasPrefix(d, name+": ") })
	if why != "" {
		b.status.Degraded = append(b.status.Degraded, name+": "+strings.ReplaceAll(why, "\n", "; "))
	}
	b.updateReadyLocked()
}

// start marks startup as complete and returns the degraded components.
func (b *board) start() (degraded []string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.started = true
	b.updateReadyLocked()
	return slices.Clone(b.status.Degraded)
}

func (b *board) hasStarted() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.started
}

func (b *board) updateReadyLocked() {
	if b.started {
		b.status.Ready, b.status.Reason = len(b.status.Degraded) == 0, strings.Join(b.status.Degraded, "; ")
	}
}

func (b *board) update(change func(*Status)) {
	b.mu.Lock()
	defer b.mu.Unlock()
	change(&b.status)
}

func (b *board) read() Status {
	b.mu.Lock()
	defer b.mu.Unlock()
	s := b.status
	s.Components = slices.Clone(s.Components)
	s.Degraded = slices.Clone(s.Degraded)
	if b.fillStatus != nil {
		b.fillStatus(&s)
	}
	return s
}

// serveStatus serves GET /status, the control routes, and Go's profiles under /debug/pprof/ until
// ctx ends. Only root can open the unix socket.
func serveStatus(ctx context.Context, socket string, read func() Status, control *control, ready func()) error {
	if err := os.Remove(socket); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("remove stale status socket: %w", err)
	}
	listener, err := net.ListenUnix("unix", &net.UnixAddr{Name: socket, Net: "unix"})
	if err != nil {
		return fmt.Errorf("listen for status: %w", err)
	}
	if err := os.Chmod(socket, 0o600); err != nil {
		return errors.Join(fmt.Errorf("protect status socket: %w", err), listener.Close())
	}
	mux := http.NewServeMux()
	mux.HandleFunc("GET /status", statusHandler(read, control))
	control.handle(mux)
	mux.HandleFunc("GET /debug/pprof/", pprof.Index)
	mux.HandleFunc("GET /debug/pprof/profile", pprof.Profile)
	mux.HandleFunc("GET /debug/pprof/trace", pprof.Trace)
	server := &http.Server{Handler: mux, ReadHeaderTimeout: 5 * time.Second}
	stop := context.AfterFunc(ctx, func() { _ = server.Close() })
	defer stop()
	ready()
	if err := server.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
		return fmt.Errorf("serve status: %w", err)
	}
	return nil
}

// ErrNotRunning means that no daemon answers on the status socket.
var ErrNotRunning = errors.New("no moot is running on this machine; start it with: sudo systemctl start moot, or in the foreground: sudo moot up")

// FetchStatus returns the status of the daemon that listens on socket.
func FetchStatus(ctx context.Context, socket string) (Status, error) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	var s Status
	if err := (Client{Socket: socket}).ask(ctx, http.MethodGet, "/status", nil, &s); err != nil {
		return Status{}, err
	}
	return s, nil
}

func (n *Node) statusComponent() component {
	return component{name: "status", stopWithin: quickStop, run: func(ctx context.Context, ready func()) error {
		return serveStatus(ctx, n.cfg.StatusSocket(), n.board.read, &n.control, ready)
	}}
}
