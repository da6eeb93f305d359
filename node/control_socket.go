package node

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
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

// ControlStore is the subset of [store.Store] that the control socket needs.
type ControlStore interface {
	Range(ctx context.Context, req store.RangeRequest) (store.RangeResult, error)
	Txn(ctx context.Context, t store.Txn) (store.TxnResult, error)
	Revision() int64
	Conflicts(ctx context.Context) ([]crdt.Conflict, error)
}

// Controls holds everything in a running daemon that the control socket's handlers use.
type Controls struct {
	Cluster  Cluster
	Store    ControlStore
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

// control serves the requests on the daemon's socket other than status and profiles. The socket
// opens before the store does, so requests fail with errStarting until open is called.
type control struct {
	mu sync.Mutex
	on *Controls
}

// open enables the handlers. open(nil) disables them again.
func (c *control) open(on *Controls) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.on = on
}

func (c *control) controls() (*Controls, error) {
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
func (c *control) handle(mux *http.ServeMux) {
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

// fillStatus adds the status fields that come from the store.
func (c *control) fillStatus(ctx context.Context, s *Status) {
	on, err := c.controls()
	if err != nil {
		return
	}
	if found, err := on.Store.Conflicts(ctx); err == nil {
		for i := range found {
			if !found[i].Observed() {
				s.Conflicts++
			}
		}
	}
	s.Scaling = scalingOf(ctx, on.Store)
	if r, err := on.Rotation.Status(ctx); err == nil && r.ID != "" && r.Stage != rotation.StageDone {
		s.Rotation = &r
	}
}

// problem is the JSON form of an error on the socket.
type problem struct {
	Error string `json:"error"`
}

// jsonHandler returns a handler that encodes the result of do as JSON.
func jsonHandler(c *control, do func(*http.Request, *Controls) (any, error)) http.HandlerFunc {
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
func streamHandler(c *control, do func(*http.Request, *Controls, func(string)) error) http.HandlerFunc {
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

// NewToken is a request for a join token.
type NewToken struct {
	Description string        `json:"description,omitempty"`
	TTL         time.Duration `json:"ttlNs"`          // 0: never expires
	Uses        int           `json:"uses,omitempty"` // 0: unlimited
}

// CreatedToken is a new token. Its secret is shown only here.
type CreatedToken struct {
	join.TokenInfo
	Token   string `json:"token"`
	Address string `json:"address"` // the address that new machines join
}

// ListedToken is a token without its secret.
type ListedToken struct {
	join.TokenInfo
	Rotated bool `json:"rotated,omitempty"` // the cluster's keys were rotated after its creation, so it no longer works
}

func listTokens(r *http.Request, on *Controls) (any, error) {
	all, err := on.Tokens.List(r.Context())
	if err != nil {
		return nil, err
	}
	pin, err := on.Pin()
	if err != nil {
		return nil, err
	}
	list := make([]ListedToken, 0, len(all))
	for _, t := range all {
		list = append(list, ListedToken{TokenInfo: t, Rotated: t.Pin != pin})
	}
	return list, nil
}

func createToken(r *http.Request, on *Controls) (any, error) {
	var want NewToken
	if err := json.NewDecoder(http.MaxBytesReader(nil, r.Body, 64<<10)).Decode(&want); err != nil {
		return nil, fmt.Errorf("read request: %w", err)
	}
	pin, err := on.Pin()
	if err != nil {
		return nil, err
	}
	token, info, err := on.Tokens.Create(r.Context(), pin, want.TTL, want.Uses, want.Description)
	if err != nil {
		return nil, err
	}
	return CreatedToken{TokenInfo: info, Token: token.Text(), Address: on.Address.String()}, nil
}

// Conflict describes, for users, a value that lost in a merge of concurrent changes.
type Conflict struct {
	Key    string          `json:"key"`
	UID    string          `json:"uid,omitempty"` // of the losing object
	Path   string          `json:"path,omitempty"`
	Rule   string          `json:"rule"` // see the rules of gossip/crdt
	Lost   json.RawMessage `json:"lost,omitempty"`
	Kept   json.RawMessage `json:"kept,omitempty"`
	LostBy string          `json:"lostBy"` // the change, as origin.sequence
	KeptBy string          `json:"keptBy"`
	LostAt time.Time       `json:"lostAt"` // by the clock of the node that made the change
	KeptAt time.Time       `json:"keptAt"`
	// Observed means that controllers rewrite the losing value by themselves.
	Observed bool `json:"observed,omitempty"`
}

func conflictsOf(ctx context.Context, on *Controls) ([]Conflict, error) {
	found, err := on.Store.Conflicts(ctx)
	if err != nil {
		return nil, fmt.Errorf("list conflicts: %w", err)
	}
	list := make([]Conflict, 0, len(found))
	for _, c := range found {
		list = append(list, Conflict{
			Key: c.Key, UID: c.UID, Path: c.Path, Rule: c.Rule, Lost: c.Lost, Kept: c.Kept,
			LostBy: c.LostBy.String(), KeptBy: c.KeptBy.String(),
			LostAt: c.LostAt.Time().UTC(), KeptAt: c.KeptAt.Time().UTC(), Observed: c.Observed(),
		})
	}
	return list, nil
}
