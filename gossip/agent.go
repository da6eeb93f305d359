package gossip

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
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
	"github.com/mootkube/moot/gossip/ping"
	"github.com/mootkube/moot/gossip/wake"
)

// Errors that callers check for.
var (
	// ErrForgotten means that members of an older version have dropped tombstones that this replica
	// never saw. The replica can catch up once they are upgraded.
	ErrForgotten = errors.New("this node was away for so long that members of an older version cannot bring it up to date")
	// ErrRefused means that the cluster rejects this node: an older member has the same name, or
	// the major versions differ. Run returns it.
	ErrRefused = errors.New("refused by the cluster")
	// ErrRemoved means that this machine was removed from the cluster. Run returns it.
	ErrRemoved = errors.New("removed from the cluster")
)

// Agent runs membership, leader election and replication for this node. It is safe for concurrent
// use.
type Agent struct {
	cfg     Config
	log     *slog.Logger
	started time.Time // the daemon's uptime is counted from here

	ready     chan struct{}
	setReady  func()
	changed   wake.Signal
	readers   wake.All
	look      wake.Signal // wakes the membership loop
	events    chan serf.Event
	stale     atomic.Bool // serf's member list has changed
	refreshes chan chan struct{}
	exchange  *exchange.Exchange
	stability stability
	catching  *gather.Calls    // shares CatchUp calls between reads
	history   *history.History // nil if each member assigns its own revisions
	pinger    pinger
	end       chan error // ends Run with an error
	announce  sync.Mutex // held while the metadata is changed and broadcast

	mu       sync.Mutex
	running  *running // nil unless Run is running
	metadata metadata
	members  map[string]Member
	leader   string
	leaders  uint64
	since    time.Time // start of the term
	links    map[string]*link

	liveOrigins map[crdt.Origin]bool // of the other live members
	failed      map[string]bool      // members that serf reports as failed
	sparse      bool                 // there are too many members to tail them all
}

// running is the state that exists only during [Agent.Run].
type running struct {
	ctx         context.Context
	port        Port
	transport   *transport
	serf        *serf.Serf
	mergeFilter *mergeFilter
	keyring     *memberlist.Keyring
	joining     chan struct{} // held while serf joins
	joined      atomic.Bool   // another member has accepted this node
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
		metadata: metadata{
			number: cfg.Number, origin: cfg.Store.Origin(), startTime: cfg.StartTime, api: cfg.API, version: cfg.Version,
			machine: cfg.Machine[:min(len(cfg.Machine), tagMachineBytes)], boot: cfg.Boot,
		},
		links: make(map[string]*link),
	}
	a.pinger.pending = make(map[ping.Nonce]pendingPing)
	a.pinger.setKeys(cfg.Keys)
	a.setReady = sync.OnceFunc(func() { close(a.ready) })
	a.catching = gather.New(a.CatchUp, 1, catchUpEvery)
	a.exchange = exchange.New(cfg.Store, partitions{a}, cfg.AckWait)
	a.members = map[string]Member{cfg.Name: a.self(a.started)}
	a.leader, a.leaders, a.since = cfg.Name, 1, a.started
	if cfg.Shared != nil {
		a.metadata.history = true
		a.members[cfg.Name] = a.self(a.started)
		a.history = a.newHistory(cfg.Shared)
	}
	return a, nil
}

// Run takes part in the cluster until ctx ends. It returns [ErrRefused] or [ErrRemoved] if the
// cluster rejects this node. Call it only once.
func (a *Agent) Run(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	port, err := a.cfg.Network.Open(Endpoint{
		Name: a.cfg.Name, Bind: a.cfg.Bind, Identity: a.cfg.Identity, Known: a.knownAddress, Removed: a.cfg.Removed, Log: a.log,
	})
	if err != nil {
		return fmt.Errorf("open gossip port: %w", err)
	}
	r := &running{ctx: ctx, port: port, joining: make(chan struct{}, 1), transport: newTransport(ctx, port, a.advertise(), label(a.cfg.Cluster), a.cfg.RemovedAt, a.log)}
	g.Go(func() error {
		return r.transport.receive(func(datagram []byte, from netip.AddrPort) bool { return a.receivePing(r, datagram, from) })
	})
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
			<-resigned // let it notify its followers first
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
	default: // Run is already ending
	}
}

// CloseRemoved closes all connections to machines that were removed from the cluster.
func (a *Agent) CloseRemoved() {
	if r := a.current(); r != nil {
		r.port.CloseRemoved()
	}
}

// accept routes an accepted stream to the handler of its protocol.
func (a *Agent) accept(ctx context.Context, r *running, s Stream) {
	if s.Removed && s.Protocol != ProtocolStore { // the replication server tells it why
		_ = s.Close()
		return
	}
	switch s.Protocol {
	case ProtocolGossip:
		r.transport.handToMemberlist(s.Conn)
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

// drainEvents reads serf's events so that serf never blocks. Events are only hints: the membership
// loop reads the current state from serf.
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

// current returns the state of Run, or nil if the agent is not running.
func (a *Agent) current() *running {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.running
}

// link returns the link to a peer and creates it on first use.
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

// self returns this node as a member.
func (a *Agent) self(now time.Time) Member {
	c := a.metadata
	m := Member{
		Name: a.cfg.Name, Number: c.number, Origin: c.origin, StartTime: c.startTime,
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

// Ready is closed once the port is open and the first attempt to reach the cluster has ended, with
// or without success. A node that boots alone becomes ready too.
func (a *Agent) Ready() <-chan struct{} { return a.ready }

// Members returns all known members, sorted by name. It includes this node and dead members.
func (a *Agent) Members() []Member {
	a.mu.Lock()
	defer a.mu.Unlock()
	return sorted(a.members)
}

// Changed fires after the member list, a member's state or the leader has changed. It buffers one
// signal, so re-read the state after each. It supports one reader; others use [Agent.Subscribe].
func (a *Agent) Changed() <-chan struct{} { return a.changed }

// Subscribe returns a channel that fires as [Agent.Changed] does, until cancel
// is called.
func (a *Agent) Subscribe() (changed <-chan struct{}, cancel func()) { return a.readers.Add() }

// Leader returns the leader as this node sees it; see [Elect].
func (a *Agent) Leader() (Member, bool) { return Elect(a.Members()) }

// AwaitPeerAck is the store's acknowledgement hook. It calls release when a live peer has revision rev on
// disk, after Config.AckWait at the latest, or immediately if no peer is live. It does not block.
func (a *Agent) AwaitPeerAck(rev int64, release func()) { a.exchange.Acks.AfterAck(rev, release) }

// SetNoPods announces whether this node's kubelet is down. In that case the node is alive but
// nothing manages its pods.
func (a *Agent) SetNoPods(down bool) error {
	return a.updateMetadata(func(c *metadata) { c.noPods = down })
}

// SetNumber changes the node number that this node announces.
func (a *Agent) SetNumber(n crdt.NodeNumber) error {
	return a.updateMetadata(func(c *metadata) { c.number = n })
}
