package gossip

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/hashicorp/serf/serf"
	"golang.org/x/sync/errgroup"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/exchange"
	"github.com/mootkube/moot/gossip/gather"
	"github.com/mootkube/moot/gossip/history"
	"github.com/mootkube/moot/gossip/wake"
)

// Errors a caller branches on.
var (
	// ErrForgotten: members of an older version have forgotten deletes that this replica
	// never saw. It has what they have once they run this version.
	ErrForgotten = errors.New("this node was away for so long that members of an older version cannot bring it up to date")
	// ErrRefused: the cluster does not take this node: an older member has its
	// name, or it is of another major version. Run ends with it.
	ErrRefused = errors.New("refused by the cluster")
	// ErrRemoved: this machine was removed from the cluster. Run ends with it.
	ErrRemoved = errors.New("removed from the cluster")
)

// Agent is this node's part in the cluster. Its methods may be called from many
// goroutines.
type Agent struct {
	cfg     Config
	log     *slog.Logger
	started time.Time // what its age is counted from

	ready     chan struct{}
	setReady  func()
	changed   wake.Signal
	readers   wake.All
	look      wake.Signal // for the membership loop
	events    chan serf.Event
	stale     atomic.Bool // serf has news
	refreshes chan chan struct{}
	exchange  *exchange.Exchange
	stability stability
	catching  *gather.Calls    // by reads
	history   *history.History // nil where each member numbers its changes itself
	end       chan error       // why Run ends, if not for its context
	announce  sync.Mutex       // held while the card is changed and broadcast

	mu      sync.Mutex
	running *running // nil unless Run runs
	card    card
	members map[string]Member
	leader  string
	term    uint64
	since   time.Time // of the term
	links   map[string]*link

	liveOrigins map[crdt.Origin]bool // of the other live members
	failed      map[string]bool      // members that serf holds dead
	sparse      bool                 // there are too many members to tail them all
}

// running is what exists while [Agent.Run] runs.
type running struct {
	ctx       context.Context
	port      Port
	transport *transport
	serf      *serf.Serf
	gate      *gate
	keyring   *memberlist.Keyring
	joining   chan struct{} // held while serf joins
	joined    atomic.Bool   // some other member took this node
}

// New returns an agent; [Agent.Run] starts it.
func New(cfg Config) (*Agent, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	if cfg.Network == nil {
		cfg.Network = sockets{}
	}
	a := &Agent{
		cfg:     cfg,
		log:     cfg.Log,
		started: time.Now(),
		ready:   make(chan struct{}),
		changed: wake.New(),
		look:    wake.New(),
		events:  make(chan serf.Event, 256),

		refreshes: make(chan chan struct{}),
		end:       make(chan error, 1),
		card: card{
			number: cfg.Number, origin: cfg.Store.Origin(), birth: cfg.Birth, api: cfg.API, version: cfg.Version,
			machine: cfg.Machine[:min(len(cfg.Machine), tagMachineBytes)],
		},
		links: make(map[string]*link),
	}
	a.setReady = sync.OnceFunc(func() { close(a.ready) })
	a.catching = gather.New(a.CatchUp, 1, catchUpEvery)
	a.exchange = exchange.New(cfg.Store, parts{a}, cfg.AckWait)
	a.members = map[string]Member{cfg.Name: a.self(a.started)}
	a.leader, a.term, a.since = cfg.Name, 1, a.started
	if cfg.Shared != nil {
		a.card.history = true
		a.members[cfg.Name] = a.self(a.started)
		a.history = a.newHistory(cfg.Shared)
	}
	return a, nil
}

// Run takes part in the cluster until ctx ends. It ends with [ErrRefused] or [ErrRemoved]
// when the cluster will not have this node. It is called once.
func (a *Agent) Run(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	port, err := a.cfg.Network.Open(Endpoint{
		Name: a.cfg.Name, Bind: a.cfg.Bind, Identity: a.cfg.Identity, Known: a.knownAddress, Removed: a.cfg.Removed, Log: a.log,
	})
	if err != nil {
		return fmt.Errorf("open gossip port: %w", err)
	}
	r := &running{ctx: ctx, port: port, joining: make(chan struct{}, 1), transport: newTransport(ctx, port, a.advertise(), label(a.cfg.Cluster), a.cfg.RemovedAt, a.log)}
	g.Go(r.transport.receive)
	if err := a.newSerf(r); err != nil {
		_ = r.transport.Shutdown()
		return errors.Join(err, port.Close(), g.Wait())
	}
	a.mu.Lock()
	a.running = r
	a.mu.Unlock()
	g.Go(func() error { return port.Serve(func(s Stream) { a.accept(ctx, r, s) }) })
	g.Go(func() error { return a.drainEvents(r.serf) })
	g.Go(func() error { return a.watchMembers(ctx, r) })
	g.Go(func() error { return a.rejoin(ctx, r) })
	g.Go(func() error { return a.exchange.Acks.Run(ctx) })
	g.Go(func() error { return a.keepStable(ctx) })
	g.Go(func() error { a.catching.Run(ctx); return nil })
	resigned := make(chan struct{})
	g.Go(func() error {
		defer close(resigned)
		return a.shareHistory(ctx)
	})
	g.Go(func() error {
		var err error
		select {
		case <-ctx.Done():
			<-resigned // its followers hear of it
		case err = <-a.end:
		}
		a.mu.Lock()
		a.running = nil
		a.mu.Unlock()
		return errors.Join(err, r.serf.Shutdown(), r.transport.Shutdown(), port.Close())
	})
	err = g.Wait()
	a.exchange.Acks.Close()
	return err
}

// stop ends Run.
func (a *Agent) stop(why error) {
	select {
	case a.end <- why:
	default: // it ends already
	}
}

// CloseRemoved ends what there is with machines that were removed.
func (a *Agent) CloseRemoved() {
	if r := a.current(); r != nil {
		r.port.CloseRemoved()
	}
}

// accept sends an accepted stream where it belongs.
func (a *Agent) accept(ctx context.Context, r *running, s Stream) {
	if s.Removed && s.Protocol != ProtocolStore { // there it is told why
		_ = s.Close()
		return
	}
	switch s.Protocol {
	case ProtocolGossip:
		r.transport.hand(s.Conn)
	case ProtocolStore:
		a.serve(ctx, s)
	case ProtocolHistory:
		if a.history != nil {
			a.history.Serve(context.WithoutCancel(ctx), s.Conn, s.Peer) // until the port closes
			return
		}
		_ = s.Close()
	case ProtocolJoin:
		if a.cfg.Join != nil {
			a.cfg.Join(s.Conn)
			return
		}
		_ = s.Close()
	default:
		if handle := a.cfg.Handlers[s.Protocol]; handle != nil {
			handle(ctx, s.Conn)
		}
		_ = s.Close()
	}
}

// Dial opens a stream to a member; see [Config.Handlers].
func (a *Agent) Dial(ctx context.Context, name, protocol string) (net.Conn, error) {
	r := a.current()
	if r == nil {
		return nil, errNotRunning
	}
	to, ok := a.addressOf(name)
	if !ok {
		return nil, errors.New("address is not known")
	}
	conn, _, err := r.port.Dial(ctx, to, name, protocol)
	return conn, err
}

// drainEvents keeps serf from waiting for its reader. Events are hints: what
// there is to know is read from serf itself.
func (a *Agent) drainEvents(s *serf.Serf) error {
	for {
		select {
		case <-a.events:
			a.stale.Store(true)
			a.look.Fire()
		case <-s.ShutdownCh():
			return nil
		}
	}
}

// current returns what runs, nil when nothing does.
func (a *Agent) current() *running {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.running
}

// link returns the link to a peer, made at first use.
func (a *Agent) link(name string) *link {
	a.mu.Lock()
	defer a.mu.Unlock()
	l, ok := a.links[name]
	if !ok {
		l = &link{name: name, poke: a.look.Fire}
		a.links[name] = l
	}
	return l
}

// self is this node as a member.
func (a *Agent) self(now time.Time) Member {
	c := a.card
	m := Member{
		Name: a.cfg.Name, Number: c.number, Origin: c.origin, Birth: c.birth,
		Addr: a.advertise(), API: c.api, Version: c.version, NoPods: c.noPods, History: c.history, State: StateAlive, Self: true,
	}
	switch {
	case c.leaving:
		m.State = StateLeft
	case now.Before(c.restart):
		m.State, m.Until = StateRestarting, c.restart
	}
	return m
}

// Ready is closed once the port is open and the first try to reach the cluster
// is over, whether or not it succeeded: a node that boots alone is ready alone.
func (a *Agent) Ready() <-chan struct{} { return a.ready }

// Members returns every known member, this node included, the dead ones too,
// in order of name.
func (a *Agent) Members() []Member {
	a.mu.Lock()
	defer a.mu.Unlock()
	return sorted(a.members)
}

// Changed fires after the members, a state or the leader have changed. It is
// level-triggered and holds one signal: re-read after each. It is for one
// reader; see [Agent.Subscribe] for more.
func (a *Agent) Changed() <-chan struct{} { return a.changed }

// Subscribe returns a channel that fires as [Agent.Changed] does, until cancel
// is called.
func (a *Agent) Subscribe() (changed <-chan struct{}, cancel func()) { return a.readers.Add() }

// Leader returns the member that leads, by this node's view; see [Elect].
func (a *Agent) Leader() (Member, bool) { return Elect(a.Members()) }

// Hold is the store's acknowledgement hook: it calls release once a live peer
// has revision rev on disk, after Config.AckWait, or at once when no peer is
// live. It does not block.
func (a *Agent) Hold(rev int64, release func()) { a.exchange.Acks.Hold(rev, release) }

// SetNoPods tells the members whether this node's kubelet is down: its pods are
// not looked after then, though the node lives.
func (a *Agent) SetNoPods(down bool) error {
	return a.setCard(func(c *card) { c.noPods = down })
}

// SetNumber changes the node number that members are told.
func (a *Agent) SetNumber(n crdt.NodeNumber) error {
	return a.setCard(func(c *card) { c.number = n })
}
