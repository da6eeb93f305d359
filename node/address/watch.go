package address

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/mootkube/moot/gossip/wake"
)

// delays are the times to wait after the address has disappeared.
type delays struct {
	standIn time.Duration // until a stand-in interface gets it
	move    time.Duration // until the node moves to a new address of the same interface
	leave   time.Duration // until it moves to another interface; a cable may just be unplugged
}

// defaultDelays returns delays that are long enough for a DHCP lease to be renewed with the same
// address, but still move a node to a new address within a minute.
func defaultDelays() delays {
	return delays{standIn: 2 * time.Second, move: 5 * time.Second, leave: 20 * time.Second}
}

const (
	settle     = 100 * time.Millisecond // changes within this time are handled together
	watchRetry = time.Second            // before subscribing again after updates were lost
)

// ChangedError means that the machine now has another address.
type ChangedError struct{ From, To netip.Addr }

func (e *ChangedError) Error() string {
	return fmt.Sprintf("the node's address has changed from %s to %s", e.From, e.To)
}

// Watcher monitors one address of a node.
type Watcher struct {
	IP netip.Addr
	// Eligible filters the addresses that the node may move to, as in [Host.Choose]. If it is nil,
	// the user chose IP and the node never moves.
	Eligible func(netip.Addr) bool
	Log      *slog.Logger
}

// Run puts the address on a stand-in interface while no other interface has it. It calls ready once
// the address exists. It blocks until ctx ends, or returns a [ChangedError] when another address
// has replaced this one.
func (w Watcher) Run(ctx context.Context, ready func()) error {
	return w.run(ctx, ready, defaultDelays(), subscribe)
}

// run is Run with injected delays and change notifications. watch closes its channel when the
// context ends or updates were lost.
func (w Watcher) run(ctx context.Context, ready func(), d delays, watch func(context.Context) (<-chan struct{}, error)) error {
	ctx, cancel := context.WithCancel(ctx)
	changed, err := watch(ctx)
	if err != nil {
		cancel()
		return err
	}
	defer func() {
		cancel()
		for range changed { // until it is closed
		}
	}()
	s := state{ip: w.IP, eligible: w.Eligible, delays: d}
	if err := w.look(&s); err != nil {
		return err
	}
	ready()
	for {
		timer := time.NewTimer(s.wait)
		if s.wait == 0 {
			timer.Stop()
		}
		open := true
		select {
		case <-ctx.Done():
			timer.Stop()
			return nil
		case <-timer.C:
		case _, open = <-changed:
			timer.Stop()
			if !wake.Sleep(ctx, settle) {
				return nil
			}
		}
		if !open { // the check below covers the lost updates
			if !wake.Sleep(ctx, watchRetry) {
				return nil
			}
			again, err := watch(ctx)
			if err != nil {
				return err
			}
			changed = again
		}
		if err := w.look(&s); err != nil {
			return err
		}
	}
}

// look reads the host's addresses and acts on them.
func (w Watcher) look(s *state) error {
	host, err := ReadHost()
	if err != nil {
		return err
	}
	first, hadStandIn := !s.begun, s.useStandIn
	next := s.step(time.Now(), host)
	switch {
	case next.IsValid():
		return errors.Join(&ChangedError{From: w.IP, To: next}, removeStandIn(w.IP))
	case s.useStandIn == hadStandIn && !first:
		return nil
	case s.useStandIn:
		hint := "the node moves when the machine gets another address"
		if w.Eligible == nil {
			hint = "the node keeps this address because --node-ip is set"
		}
		w.Log.Warn("no interface has the node's address, a stand-in has it until one does", "address", w.IP, "interface", standInFor(w.IP), "hint", hint)
		return addStandIn(w.IP)
	case hadStandIn:
		w.Log.Info("an interface has the node's address again", "address", w.IP)
	}
	return removeStandIn(w.IP) // at startup, this removes an earlier daemon's stand-in
}

// state is what a watcher remembers between checks.
type state struct {
	ip       netip.Addr
	eligible func(netip.Addr) bool
	delays

	begun      bool
	useStandIn bool          // a stand-in interface should have the address
	wait       time.Duration // time until the next check; 0 waits for a change

	link  int        // the interface that last had the address
	with  []entry    // all of the host's addresses at that time
	gone  time.Time  // when the address disappeared
	next  netip.Addr // the candidate for the new address
	since time.Time  // when next became the candidate
}

// step updates the state from the host's addresses. It returns the node's new address once the old
// one is not expected to come back.
func (s *state) step(now time.Time, host Host) netip.Addr {
	first := !s.begun
	s.wait, s.begun = 0, true
	if e := host.find(s.ip); e != nil {
		s.link, s.with = e.link, host.entries
		s.gone, s.next, s.useStandIn = time.Time{}, netip.Addr{}, false
		return netip.Addr{}
	}
	if s.gone.IsZero() {
		s.gone = now
		s.useStandIn = first // nothing can start without it
	}
	s.due(s.standIn - now.Sub(s.gone))
	s.useStandIn = s.useStandIn || now.Sub(s.gone) >= s.standIn
	next, after := s.successor(host)
	if next != s.next {
		s.next, s.since = next, now
	}
	if !next.IsValid() {
		return netip.Addr{}
	}
	s.due(after - now.Sub(s.since))
	if now.Sub(s.since) < after {
		return netip.Addr{}
	}
	return next
}

// due schedules another check after the given time, if that is in the future.
func (s *state) due(after time.Duration) {
	if after > 0 && (s.wait == 0 || after < s.wait) {
		s.wait = after
	}
}

// successor returns the address that replaces the lost one, and how long to wait before moving to
// it.
func (s *state) successor(host Host) (netip.Addr, time.Duration) {
	if s.eligible == nil {
		return netip.Addr{}, 0
	}
	fresh := host.best(s.ip.Is6(), func(ip netip.Addr) bool {
		return host.find(ip).link == s.link && s.eligible(ip) && !slices.ContainsFunc(s.with, func(e entry) bool { return e.ip == ip })
	})
	routed, ok := host.routed(s.ip.Is6(), s.eligible)
	switch {
	case ok && host.find(routed).link == s.link:
		return routed, s.move
	case len(fresh) > 0:
		return fresh[0].ip, s.move
	case ok:
		return routed, s.leave
	}
	return netip.Addr{}, 0
}

// subscribe returns a channel that fires when addresses or routes may have changed. It is closed
// when ctx ends or when updates were lost. The kernel drops updates if a reader is too slow or was
// paused.
func subscribe(ctx context.Context) (<-chan struct{}, error) {
	ctx, stop := context.WithCancel(ctx)
	addrs, routes := make(chan netlink.AddrUpdate, 64), make(chan netlink.RouteUpdate, 64)
	if err := errors.Join(netlink.AddrSubscribe(addrs, ctx.Done()), netlink.RouteSubscribe(routes, ctx.Done())); err != nil {
		stop()
		return nil, fmt.Errorf("watch addresses and routes: %w", err)
	}
	changed := wake.New()
	poke := changed.Fire
	var both sync.WaitGroup
	both.Go(func() {
		defer stop()
		for range addrs {
			poke()
		}
	})
	both.Go(func() {
		defer stop()
		for range routes {
			poke()
		}
	})
	go func() {
		both.Wait()
		close(changed)
	}()
	return changed, nil
}
