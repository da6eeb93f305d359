// Package control is the daemon's unix socket: the [Server], its [Client], and the types that they
// exchange, above all [Status]. The Kubernetes API serves two of its paths too.
//
// Each request runs in a goroutine of net/http, and only root can open the socket.
package control

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/http"
	"net/http/pprof"
	"net/netip"
	"os"
	"sync"
	"time"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/store"
	"github.com/mootkube/moot/node/join"
	"github.com/mootkube/moot/node/pki/rotation"
)

// Cluster holds the operations of the control socket that change the membership.
type Cluster interface {
	// Leave hands over this node's work and removes it from the cluster: from gossip, from the
	// member list, and its Node object. It calls say for each step. The daemon then exits and does
	// not start again from this data directory.
	Leave(ctx context.Context, say func(string)) error
	// Remove removes another member in the same way and locks its machine out. It rejects a live
	// member unless force is set.
	Remove(ctx context.Context, name string, force bool, say func(string)) error
}

// Store is the subset of [store.Store] that the control socket needs.
type Store interface {
	Range(ctx context.Context, req store.RangeRequest) (store.RangeResult, error)
	Txn(ctx context.Context, t store.Txn) (store.TxnResult, error)
	Revision() int64
	Conflicts(ctx context.Context) ([]crdt.Conflict, error)
}

// Controls holds everything in a running daemon that the control socket's handlers use.
type Controls struct {
	Cluster  Cluster
	Store    Store
	Tokens   *join.Tokens
	Rotation *rotation.Runner
	Pin      func() (string, error) // the cluster's pin for tokens: pki.PeerIdentity.Pin
	Address  netip.AddrPort         // the address that new machines join

	ID       string        // cluster ID
	Node     string        // this node's name
	PKIDir   string        // the cluster's keys, for a backup
	Settings join.Settings // the cluster's settings, for a backup
	SpoolDir string        // holds an uploaded backup while it is verified
}

// Server serves the daemon's socket. The socket opens before the store does, so requests other than
// for the status and profiles fail until Open is called.
type Server struct {
	read func(context.Context) Status

	mu sync.Mutex
	on *Controls
}

// NewServer returns a server whose status comes from read. It starts nothing.
func NewServer(read func(context.Context) Status) *Server { return &Server{read: read} }

// Open enables the handlers. Open(nil) disables them again.
func (c *Server) Open(on *Controls) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.on = on
}

func (c *Server) controls() (*Controls, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.on == nil {
		return nil, errStarting
	}
	return c.on, nil
}

var (
	errStarting  = errors.New("the daemon is starting or stopping; try again when `moot status` says it is ready")
	errNoCluster = errors.New("this daemon cannot do that: it runs without a cluster")
)

// handle adds the routes to the daemon's socket.
func (c *Server) handle(mux *http.ServeMux) {
	mux.HandleFunc("GET /tokens", jsonHandler(c, listTokens))
	mux.HandleFunc("POST /tokens", jsonHandler(c, createToken))
	mux.HandleFunc("DELETE /tokens/{id}", jsonHandler(c, func(r *http.Request, on *Controls) (any, error) {
		return nil, on.Tokens.Revoke(r.Context(), r.PathValue("id"))
	}))
	mux.HandleFunc("GET /conflicts", jsonHandler(c, func(r *http.Request, on *Controls) (any, error) { return conflictsOf(r.Context(), on) }))
	mux.HandleFunc("GET /keys/rotation", jsonHandler(c, func(r *http.Request, on *Controls) (any, error) { return on.Rotation.Status(r.Context()) }))
	mux.HandleFunc("POST /keys/rotation", jsonHandler(c, func(r *http.Request, on *Controls) (any, error) { return on.Rotation.Start(r.Context()) }))
	mux.HandleFunc("POST /keys/full-rotation", jsonHandler(c, func(r *http.Request, on *Controls) (any, error) {
		grace, err := time.ParseDuration(r.URL.Query().Get("grace"))
		if err != nil {
			return nil, fmt.Errorf("read grace period: %w", err)
		}
		return on.Rotation.StartFull(r.Context(), grace)
	}))
	mux.HandleFunc("POST /leave", streamHandler(c, func(r *http.Request, on *Controls, say func(string)) error {
		if on.Cluster == nil {
			return errNoCluster
		}
		return on.Cluster.Leave(r.Context(), say)
	}))
	mux.HandleFunc("DELETE /members/{name}", streamHandler(c, func(r *http.Request, on *Controls, say func(string)) error {
		if on.Cluster == nil {
			return errNoCluster
		}
		return on.Cluster.Remove(r.Context(), r.PathValue("name"), r.URL.Query().Get("force") == "true", say)
	}))
	mux.HandleFunc("GET /backup", c.sendBackup)
	mux.HandleFunc("POST /restore", streamHandler(c, receiveBackup))
}

// problem is the JSON form of an error on the socket.
type problem struct {
	Error string `json:"error"`
}

// jsonHandler returns a handler that encodes the result of do as JSON.
func jsonHandler(c *Server, do func(*http.Request, *Controls) (any, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		on, err := c.controls()
		var answer any
		if err == nil {
			answer, err = do(r, on)
		}
		w.Header().Set("Content-Type", "application/json")
		if err != nil {
			w.WriteHeader(statusOf(err))
			answer = problem{err.Error()}
		}
		_ = json.NewEncoder(w).Encode(answer) // fails only if the client hung up
	}
}

func statusOf(err error) int {
	switch {
	case errors.Is(err, errStarting):
		return http.StatusServiceUnavailable
	case errors.Is(err, join.ErrNoToken):
		return http.StatusNotFound
	case errors.Is(err, rotation.ErrUnderWay):
		return http.StatusConflict
	default:
		return http.StatusUnprocessableEntity
	}
}

// step is one line in the response to a long-running request.
type step struct {
	Say   string `json:"say,omitempty"`
	Error string `json:"error,omitempty"`
	Done  bool   `json:"done,omitempty"`
}

// streamHandler returns a handler that streams the progress of do: one JSON line per step. The last
// line has Error or Done set.
func streamHandler(c *Server, do func(*http.Request, *Controls, func(string)) error) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/x-ndjson")
		flush := http.NewResponseController(w)
		_ = flush.EnableFullDuplex() // HTTP/1: keep reading the request while sending steps
		send := func(s step) {
			_ = json.NewEncoder(w).Encode(s) // if the client hung up, the context decides whether the work stops
			_ = flush.Flush()
		}
		on, err := c.controls()
		if err == nil {
			err = do(r, on, func(text string) { send(step{Say: text}) })
		}
		if err != nil {
			send(step{Error: err.Error()})
			return
		}
		send(step{Done: true})
	}
}

// Serve serves GET /status, the control routes, and Go's profiles under /debug/pprof/ until
// ctx ends. Only root can open the unix socket.
func (c *Server) Serve(ctx context.Context, socket string, ready func()) error {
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
	mux.HandleFunc("GET /status", c.sendStatus)
	c.handle(mux)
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
