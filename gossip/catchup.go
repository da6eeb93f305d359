package gossip

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/exchange"
)

// askAtOnce limits how many members are asked for their version vectors in parallel.
const askAtOnce = 16

var errNotRunning = errors.New("gossip agent is not running")

// ask fetches a member's welcome message and records its version vectors.
func (a *Agent) ask(ctx context.Context, m Member) (welcome, error) {
	r := a.current()
	if r == nil {
		return welcome{}, errNotRunning
	}
	ctx, cancel := context.WithTimeout(ctx, a.cfg.CatchUpWait)
	defer cancel()
	w, err := a.askAt(ctx, r, m.Addr, m.Name)
	if err != nil {
		return welcome{}, fmt.Errorf("ask %s: %w", m.Name, err)
	}
	a.link(m.Name).Learn(w.Vector)
	a.stability.learn(w.Stable)
	return w, nil
}

// askAt fetches the welcome message, with name and version vector, from an address.
func (a *Agent) askAt(ctx context.Context, r *running, at netip.AddrPort, name string) (welcome, error) {
	conn, _, w, err := a.open(ctx, r, at, name, modeAsk, func() {})
	if err != nil {
		return welcome{}, err
	}
	_ = conn.Close()
	return w, nil
}

// CatchUp waits until this replica has every change that the reachable members had when they were
// asked. Each member gets Config.CatchUpWait to answer, and the same again to deliver its changes.
// The error names the members that failed; the changes of the others have arrived regardless. If no
// member has a change of this replica's origin that the replica lacks, CatchUp calls
// [Replica.KeepOrigin].
func (a *Agent) CatchUp(ctx context.Context) error {
	var (
		wg    sync.WaitGroup
		mu    sync.Mutex
		errs  []error
		whole = make(map[string]bool) // by member: we have all its changes of our origin
		slots = make(chan struct{}, askAtOnce)
	)
	for _, m := range a.Members() {
		if m.Self || m.State != StateAlive && m.State != StateSuspect {
			continue
		}
		wg.Go(func() {
			slots <- struct{}{}
			defer func() { <-slots }()
			all, err := a.catchUpWith(ctx, m)
			mu.Lock()
			defer mu.Unlock()
			whole[m.Name] = all
			errs = append(errs, err)
		})
	}
	wg.Wait()
	if err := errors.Join(errs...); err != nil {
		return err
	}
	members, known := a.everyMember(ctx)
	if !known || slices.ContainsFunc(members, func(m Member) bool { return !whole[m.Name] }) {
		return nil
	}
	return a.cfg.Store.KeepOrigin(ctx)
}

// catchUpEvery is how long a hanging CatchUp call delays the next one.
const catchUpEvery = 50 * time.Millisecond

// CatchUpShared is [Agent.CatchUp] for many concurrent callers, such as reads. They share calls.
func (a *Agent) CatchUpShared(ctx context.Context) error {
	if a.current() == nil {
		return errNotRunning
	}
	return a.catching.Wait(ctx)
}

// catchUpWith waits until this replica has the changes that a member had when it was asked. It
// reports whether this replica then has every change of its own origin that the member has.
func (a *Agent) catchUpWith(ctx context.Context, m Member) (all bool, err error) {
	w, err := a.ask(ctx, m)
	if err != nil {
		return false, err
	}
	ctx, cancel := context.WithTimeout(ctx, a.cfg.CatchUpWait)
	defer cancel()
	if err := a.await(ctx, w.Vector); err != nil {
		if a.link(m.Name).isBehind() {
			return false, fmt.Errorf("catch up with %s: %w", m.Name, ErrForgotten)
		}
		return false, fmt.Errorf("catch up with %s: %d changes are missing: %w", m.Name, exchange.Distance(a.cfg.Store.Vector(), w.Vector), err)
	}
	own := a.cfg.Store.Origin()
	return w.Uncovered[own] <= a.cfg.Store.Vector()[own], nil
}

// await waits until this replica includes goal.
func (a *Agent) await(ctx context.Context, goal crdt.Vector) error {
	advanced, cancel := a.exchange.Advanced.Add()
	defer cancel()
	for !a.cfg.Store.Vector().Includes(goal) {
		select {
		case <-advanced:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// Bootstrap waits until a new replica has copied the state of one live peer. It returns immediately
// if the node knows no other member.
func (a *Agent) Bootstrap(ctx context.Context) error {
	changed, cancel := a.Subscribe()
	defer cancel()
	select {
	case <-a.ready:
	case <-ctx.Done():
		return fmt.Errorf("bootstrap replica: %w", ctx.Err())
	}
	for {
		if a.alone() {
			return nil
		}
		for _, m := range a.Members() {
			if m.Self || m.State != StateAlive {
				continue
			}
			w, err := a.ask(ctx, m)
			if err == nil {
				a.log.Info("copying the store from the cluster", "peer", m.Name, "missing", exchange.Distance(a.cfg.Store.Vector(), w.Vector))
				err = a.awaitFrom(ctx, w.Vector, m.Name)
			}
			if err == nil {
				return nil
			}
			a.log.Debug("cannot copy the store from peer", "peer", m.Name, "err", err)
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("bootstrap replica: %w", ctx.Err())
		case <-changed:
		case <-time.After(time.Second):
		}
	}
}

// alone reports whether this node knows no other member and has no address to try.
func (a *Agent) alone() bool {
	return len(a.rejoinAddresses()) == 0 && !slices.ContainsFunc(a.Members(), func(m Member) bool { return !m.Self && m.State != StateLeft })
}

// bootstrapSilence is how long a member may send no changes before Bootstrap asks another.
const bootstrapSilence = 10 * time.Second

// awaitFrom waits until this replica includes goal, from whichever peer. It fails if the named
// member, which reported goal, dies or stops sending changes.
func (a *Agent) awaitFrom(ctx context.Context, goal crdt.Vector, name string) error {
	advanced, cancel := a.exchange.Advanced.Add()
	defer cancel()
	changed, done := a.Subscribe()
	defer done()
	peer := a.link(name)
	got := peer.appliedBatches()
	silence := time.NewTicker(bootstrapSilence)
	defer silence.Stop()
	for {
		included := a.cfg.Store.Vector().Includes(goal)
		a.mu.Lock()
		live := a.members[name].Live()
		a.mu.Unlock()
		switch {
		case included:
			return nil
		case !live:
			return errors.New("the peer is gone")
		}
		select {
		case <-advanced:
		case <-changed:
		case <-silence.C:
			now := peer.appliedBatches()
			if now == got {
				return errors.New("the peer sends nothing")
			}
			got = now
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// announceOrigin announces the store's origin if it has changed.
func (a *Agent) announceOrigin(ctx context.Context) {
	origin := a.cfg.Store.Origin()
	a.mu.Lock()
	known := a.metadata.origin == origin
	a.mu.Unlock()
	if known {
		return
	}
	if err := a.updateMetadata(func(c *metadata) { c.origin = origin }); err != nil && ctx.Err() == nil {
		a.log.Warn("cannot announce new store origin", "err", err)
	}
}
