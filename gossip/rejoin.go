package gossip

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"sync"
	"time"
)

const (
	rejoinEvery          = 250 * time.Millisecond
	rejoinMinDelay       = 500 * time.Millisecond // wait after the first failure
	rejoinMaxDelay       = 5 * time.Second        // and after many
	rejoinSpread         = 10 * time.Millisecond  // per address, so that members do not all dial the same one at once
	rejoinConnectedDelay = time.Minute            // wait after an address turned out to belong to a connected member
	readyWithin          = 4 * time.Second        // a node that reaches nobody is ready alone
	rejoinParallel       = 4                      // parallel attempts
)

// rejoinTarget is the retry state of one address at which a member may be.
type rejoinTarget struct {
	name   string // empty for a seed
	state  State
	next   time.Time
	delay  time.Duration
	busy   bool
	logged bool // a warning about another cluster at this address was logged
}

// rejoin keeps dialing known members that are unreachable, and never gives up. This is how a node
// returns to the cluster and how the two sides of a partition find each other.
func (a *Agent) rejoin(ctx context.Context, r *running) error {
	s := rejoinLoop{agent: a, run: r, at: make(map[netip.AddrPort]*rejoinTarget), done: make(chan attempt)}
	ctx, cancel := context.WithCancel(ctx)
	defer s.wg.Wait()
	defer cancel()
	tick := time.NewTicker(rejoinEvery)
	defer tick.Stop()
	a.refresh(ctx) // load the addresses from the member records
	s.began = time.Now()
	for {
		s.step(ctx, time.Now())
		if s.first(time.Now()) {
			a.refresh(ctx) // list the members found before anyone asks for the leader
			a.setReady()
		}
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		case d := <-s.done:
			s.busy--
			if k, ok := s.at[d.at]; ok {
				k.busy = false
				if d.met {
					k.next = time.Now().Add(rejoinConnectedDelay)
				}
			}
		case at := <-r.mergeFilter.nameConflicts:
			if err := a.resolveNameConflict(ctx, r, at); err != nil {
				return err
			}
		}
		if err := s.refused(); err != nil {
			return err
		}
	}
}

// attempt is the outcome of dialing one address.
type attempt struct {
	at  netip.AddrPort
	met bool // the address belongs to a member that is already connected
}

// rejoinLoop is the private state of the rejoin loop.
type rejoinLoop struct {
	agent *Agent
	run   *running
	at    map[netip.AddrPort]*rejoinTarget
	busy  int
	began time.Time
	ready bool
	done  chan attempt
	wg    sync.WaitGroup
}

// first returns true exactly once, when the first attempt to reach the cluster has ended: a member
// was reached, every address failed, or the time ran out.
func (s *rejoinLoop) first(now time.Time) bool {
	if s.ready {
		return false
	}
	s.ready = s.run.joined.Load() || now.Sub(s.began) >= readyWithin
	if !s.ready {
		s.ready = true
		for _, k := range s.at {
			s.ready = s.ready && k.delay > 0 && !k.busy
		}
	}
	return s.ready
}

// step starts the attempts that are due, up to the limit.
func (s *rejoinLoop) step(ctx context.Context, now time.Time) {
	wanted := s.agent.rejoinAddresses()
	for at, m := range wanted {
		k, ok := s.at[at]
		if !ok {
			k = &rejoinTarget{next: now.Add(rand.N(1 + time.Duration(len(wanted))*rejoinSpread))}
			if !s.ready {
				k.next = now
			}
			s.at[at] = k
		}
		if k.state == StateDead && m.State == StateStalled { // the network is back
			k.next, k.delay = now, 0
		}
		k.name, k.state = m.Name, m.State
	}
	due := make([]netip.AddrPort, 0, len(s.at))
	for at, k := range s.at {
		if _, ok := wanted[at]; !ok {
			if !k.busy {
				delete(s.at, at)
			}
			continue
		}
		if !k.busy && !now.Before(k.next) {
			due = append(due, at)
		}
	}
	rand.Shuffle(len(due), func(i, j int) { due[i], due[j] = due[j], due[i] })
	for _, at := range due {
		if s.busy == rejoinParallel {
			return
		}
		s.try(ctx, at, now, len(s.at))
	}
}

func (s *rejoinLoop) try(ctx context.Context, at netip.AddrPort, now time.Time, known int) {
	k := s.at[at]
	k.delay = min(max(2*k.delay, rejoinMinDelay), rejoinMaxDelay*time.Duration(1+known/16))
	k.next = now.Add(k.delay/2 + rand.N(k.delay))
	k.busy = true
	s.busy++
	name := k.name
	s.wg.Go(func() {
		met, err := s.agent.join(ctx, s.run, at, name)
		switch {
		case err == nil || ctx.Err() != nil:
		case name == "" && errors.Is(err, errNotMember) && !k.logged:
			k.logged = true // nothing else reads k while it is busy
			s.agent.log.Warn("a seed address belongs to a machine that is in another cluster", "addr", at, "err", err)
		default:
			s.agent.log.Debug("cannot reach member", "member", name, "addr", at, "err", err)
		}
		select {
		case s.done <- attempt{at, met}:
		case <-ctx.Done():
		}
	})
}

// refused returns an error if the cluster rejected this node's first join.
func (s *rejoinLoop) refused() error {
	err := s.run.mergeFilter.refusal()
	if err == nil {
		return nil
	}
	if !s.run.joined.Load() {
		return fmt.Errorf("%w: %w", ErrRefused, err)
	}
	s.agent.log.Warn("member rejected", "err", err)
	return nil
}

// rejoinAddresses returns the addresses to try, with their members if known.
func (a *Agent) rejoinAddresses() map[netip.AddrPort]Member {
	out := make(map[netip.AddrPort]Member)
	for _, at := range a.cfg.Seeds() {
		out[netip.AddrPortFrom(at.Addr().Unmap(), at.Port())] = Member{}
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, m := range a.members {
		if a.connectedLocked(m.Name) {
			delete(out, m.Addr)
		}
	}
	for _, m := range a.members {
		// A live member that serf reports as failed must learn of that to refute it.
		if m.Addr.IsValid() && (m.State == StateDead || m.State == StateStalled || m.State == StateRestarting || m.State == StateSuspect && a.failed[m.Name]) {
			out[m.Addr] = m
		}
	}
	delete(out, a.advertise())
	return out
}

// connectedLocked reports whether both this node and serf consider a member alive.
func (a *Agent) connectedLocked(name string) bool {
	m := a.members[name]
	return (m.State == StateAlive || m.State == StateSuspect) && !a.failed[name]
}

// join tries to join the member at an address. met is true if the address belongs to this node or
// to a member that is already connected.
func (a *Agent) join(ctx context.Context, r *running, at netip.AddrPort, name string) (met bool, err error) {
	// Check the address first. That is cheaper than serf's join, which tries one address at a time.
	w, err := a.askAt(ctx, r, at, name)
	if err != nil {
		return false, err
	}
	if w.Name == a.cfg.Name {
		if w.Self.startTime != a.startTime() {
			r.mergeFilter.reportNameConflict(at)
		}
		return true, nil
	}
	a.mu.Lock()
	met = a.connectedLocked(w.Name)
	a.mu.Unlock()
	if met {
		return true, nil
	}
	// serf runs one join at a time anyway. Waiting here can be canceled.
	select {
	case r.joining <- struct{}{}:
		defer func() { <-r.joining }()
	case <-ctx.Done():
		return false, ctx.Err()
	}
	if _, err := r.serf.Join([]string{w.Name + "/" + at.String()}, true); err != nil {
		return false, err
	}
	r.joined.Store(true)
	return false, nil
}

// resolveNameConflict checks whether another daemon with this node's name runs at an address. The older of
// the two stays in the cluster.
func (a *Agent) resolveNameConflict(ctx context.Context, r *running, at netip.AddrPort) error {
	before, origin := a.startTime(), a.cfg.Store.Origin() // either may change meanwhile
	w, err := a.askAt(ctx, r, at, a.cfg.Name)
	if err != nil {
		a.log.Debug("nobody else has this node's name", "addr", at, "err", err)
		return nil
	}
	own := a.startTime()
	switch {
	case w.Self.startTime >= before && w.Self.startTime <= own && (w.Origin == origin || w.Origin == a.cfg.Store.Origin()):
		return nil // it is this node, by another address
	case w.Self.startTime > own:
		a.log.Warn("a younger member has this node's name and must leave", "addr", at)
		return nil
	}
	return fmt.Errorf("%w: an older member at %s is named %q", ErrRefused, at, a.cfg.Name)
}
