package primary

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"time"

	"github.com/mootkube/moot/gossip/wake"
)

// changeTimeout is how long a change of leader or members may take before callers are told
// that this side is not primary.
const changeTimeout = 6 * time.Second

// Fence stops this node's pods when their lease ends. No method waits for pods.
type Fence interface {
	// Report fills in all but the member's name, its ID and Leaving. It raises StopsWithin if an
	// earlier daemon left a longer lease.
	Report(*Report)
	// Renew arms the fence with a lease and lets the granted identities start. It ignores a new
	// lease that has already expired. Pods that were frozen when the previous lease ended continue.
	Renew(start time.Duration, granted []string) error
	// Disarm lets pods run without a lease, and lets the granted identities start.
	Disarm(granted []string) error
	// Pin follows a renewal, with this node's pins in the formed record. The node may rely on
	// these, also after a reboot, and on no others.
	Pin(stored []Pin) error
	// ReleaseIdle frees the identities of pods that have no processes.
	ReleaseIdle() error
	// Revoke ends the lease at once, and kills its pods.
	Revoke() error
	// Check returns nil if a renewal would reach the fence.
	Check() error
}

// State is what a member keeps on disk.
type State struct {
	Promised Ballot `json:"promised"`
	Record   Record `json:"record"`
}

// Config configures an [Agent].
type Config struct {
	Self       Member
	TieBreaker TieBreaker
	Witness    Witness // nil: none
	Fence      Fence

	State State             // as last saved
	Save  func(State) error // returns when it is on disk

	// Upstream returns the member through which this node reaches the leader: its own name if it
	// leads, or "" during an election. The channel is closed when that may have changed.
	Upstream func() (name string, changed <-chan struct{})
	Dial     func(ctx context.Context, name string) (net.Conn, error)
	// RenewFence pings the fence of a member whose daemon does not answer. last is its previous
	// reply, if any. Unless start is zero, the fence takes a lease from that reading of its clock,
	// provided that it has not rebooted since last and that its pods stop within m.StopsWithin.
	RenewFence func(ctx context.Context, m Member, last FenceReply, start time.Duration) (FenceReply, error)
	// Clock is the fence's clock. It cannot be set, and keeps running while the machine is
	// suspended.
	Clock func() time.Duration
	Log   *slog.Logger
}

// Agent runs the protocol on this node. It is safe for concurrent use.
type Agent struct {
	cfg     Config
	leader  *leader
	hurry   wake.Signal
	renewed wake.All
	changed wake.All

	handling sync.Mutex // held while the state or the fence is changed; taken before mu

	mu         sync.Mutex
	state      State
	registered []Member
	older      []string      // members whose version lacks this protocol
	upgraded   bool          // all members know pins and stalled members
	leaving    bool          // this node wants to leave the component
	promise    Report        // what it reported with its last promise
	left       bool          // a component has formed with the knowledge that this node is leaving
	answered   time.Duration // when it last accepted or renewed, or started
	confirmed  time.Duration // start of the last lease; 0: none
	why        string        // why this side is not primary
	warning    string        // from the leader
	witnessID  string
	witnessErr error
}

// New returns an agent. It is inactive until [Agent.Register] and [Agent.Run] are called.
func New(cfg Config) *Agent {
	a := &Agent{cfg: cfg, state: cfg.State, hurry: wake.New(), answered: cfg.Clock()}
	a.leader = newLeader(a)
	return a
}

// Run runs the protocol until ctx ends.
func (a *Agent) Run(ctx context.Context) {
	var group sync.WaitGroup
	group.Go(func() { a.leader.run(ctx) })
	group.Go(func() { a.watchWitness(ctx) })
	a.follow(ctx)
	group.Wait()
}

// Register sets the cluster's members, alive or not. older names those whose version lacks this
// protocol. While there are any, the fence is disarmed and there is no component. upgraded says
// that all members know pins and stalled members. Other versions would drop them from the record.
func (a *Agent) Register(members []Member, older []string, upgraded bool) error {
	a.handling.Lock()
	defer a.handling.Unlock()
	defer a.changed.Fire()
	a.mu.Lock()
	a.registered, a.older, a.upgraded = members, older, upgraded
	state := a.state
	a.mu.Unlock()
	a.leader.wake.Fire()
	if len(older) == 0 {
		return nil
	}
	err := a.cfg.Fence.Disarm(nil)
	if len(state.Record.Components) > 0 {
		err = errors.Join(err, a.save(State{Promised: state.Promised}))
	}
	return err
}

func (a *Agent) save(state State) error {
	if err := a.cfg.Save(state); err != nil {
		return fmt.Errorf("store the primary component: %w", err)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.state = state
	return nil
}

// Hurry asks the leader for an immediate renewal. Call it when an identity is wanted or freed.
func (a *Agent) Hurry() { a.hurry.Fire() }

// Subscribe returns a channel that fires when [Agent.Status] may have changed.
func (a *Agent) Subscribe() (changed <-chan struct{}, cancel func()) { return a.changed.Add() }

// Confirm returns nil if this side was primary at some time after the call, or if nothing is
// enforced. It takes three round trips. Otherwise the error says why this side is not primary.
func (a *Agent) Confirm(ctx context.Context) error {
	called := a.cfg.Clock()
	return a.await(ctx, func() bool { return a.confirmed >= called || a.state.Record.isAlone(a.cfg.Self.ID) })
}

// Leave takes this node out of the component. When it returns nil, all members have stored that
// this node keeps its identities, and the fence is disarmed. No more identities start here until
// [Agent.Stay]. If only pinned pods still have processes, the node counts as fenced at once.
func (a *Agent) Leave(ctx context.Context) error {
	a.mu.Lock()
	upgraded := a.upgraded
	a.mu.Unlock()
	if upgraded { // an older leader would take a fenced node for dead, and might give up its volumes
		if err := a.cfg.Fence.ReleaseIdle(); err != nil {
			a.cfg.Log.Warn("pods that have stopped stay reserved for this node", "err", err)
		}
	}
	a.mu.Lock()
	a.leaving = true
	a.mu.Unlock()
	return a.await(ctx, func() bool { return a.left })
}

// Stay undoes [Agent.Leave].
func (a *Agent) Stay() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.leaving, a.left = false, false
}

// await waits until doneLocked returns true after a renewal. It fails if renewals stop for too
// long.
func (a *Agent) await(ctx context.Context, doneLocked func() bool) error {
	renewed, cancel := a.renewed.Add()
	defer cancel()
	for first := true; ; first = false {
		a.mu.Lock()
		done, why := len(a.older) > 0 || doneLocked(), a.whyLocked()
		left := a.answered + changeTimeout - a.cfg.Clock()
		a.mu.Unlock()
		switch {
		case done:
			return nil
		case left <= 0 || ctx.Err() != nil:
			return errors.New(why)
		case first:
			a.Hurry()
		}
		wait(ctx, left, renewed)
	}
}

// wait returns after d, when signal fires or when ctx ends, whichever is first.
func wait(ctx context.Context, d time.Duration, signal <-chan struct{}) {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-ctx.Done():
	case <-timer.C:
	case <-signal:
	}
}
