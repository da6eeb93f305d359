package gossip

import (
	"context"
	"net"
	"time"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/history"
	"github.com/mootkube/moot/gossip/store"
)

// newHistory creates this node's instance of the shared history.
func (a *Agent) newHistory(s *store.Store) *history.History {
	return history.New(history.Config{
		Name: a.cfg.Name, Store: s, Log: a.log, Lease: a.cfg.Lease, Heartbeat: a.cfg.Heartbeat,
		Members: a.historyMembers, Dial: a.dialHistory, CountAsYoungest: a.countAsYoungest,
	})
}

// shareHistory takes part in the shared history until ctx ends.
func (a *Agent) shareHistory(ctx context.Context) error {
	if a.history == nil {
		return nil
	}
	select {
	case <-a.ready: // the members are known
	case <-ctx.Done():
		return nil
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		a.notifyChanges(ctx)
	}()
	defer func() { <-done }()
	return a.history.Run(ctx)
}

// notifyChanges wakes goroutines that wait for replicated changes when new ones become visible, and
// wakes the history when the members change.
func (a *Agent) notifyChanges(ctx context.Context) {
	changed, cancel := a.Subscribe()
	defer cancel()
	for {
		more := a.cfg.Shared.Changed()
		a.exchange.Advanced.Fire()
		select {
		case <-more:
		case <-changed:
			a.history.Poke()
		case <-ctx.Done():
			return
		}
	}
}

func (a *Agent) historyMembers() []history.Member {
	a.mu.Lock()
	defer a.mu.Unlock()
	out := make([]history.Member, 0, len(a.members))
	for _, m := range a.members {
		out = append(out, history.Member{
			Name: m.Name, Number: m.Number, StartTime: m.StartTime, Self: m.Self,
			Alive: m.State == StateAlive || m.State == StateSuspect, SharesHistory: m.History,
		})
	}
	return out
}

func (a *Agent) dialHistory(ctx context.Context, name string) (net.Conn, error) {
	return a.Dial(ctx, name, ProtocolHistory)
}

// Upstream is [history.History.Upstream]. It needs [Config.Shared].
func (a *Agent) Upstream() (name string, changed <-chan struct{}) { return a.history.Upstream() }

// MergesFrom is [history.History.MergesFrom]. It needs [Config.Shared].
func (a *Agent) MergesFrom(name string) bool { return a.history.MergesFrom(name) }

// countAsYoungest resets this node's start time, which makes it the last candidate for leader. It
// is called when the others have continued without this node.
func (a *Agent) countAsYoungest() {
	err := a.updateMetadata(func(c *metadata) {
		c.startTime = max(c.startTime+1, crdt.TimestampAt(a.cfg.Now()))
		a.started = time.Now() // or the others would move their start times after this one
	})
	if err != nil {
		a.log.Debug("cannot announce start time", "err", err)
	}
}

// joins reports whether this node will adopt the named member's history after that member has
// merged this node's changes.
func (a *Agent) joins(name string) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.history != nil && a.members[name].History && !a.history.Solo()
}

// partitions answers package exchange's questions about the sides of a partition.
type partitions struct{ *Agent }

// MergesFrom reports whether this node merges a member's changes. The returned channel is closed when
// the answer may have changed. In a shared history only the leader merges, and only from members
// that do not follow it.
func (p partitions) MergesFrom(name string) (bool, <-chan struct{}) {
	if p.history == nil {
		return true, nil
	}
	changed := p.history.Changed()
	return p.history.MergesFrom(name), changed
}

// Stale reports whether the history that this node leads has continued without the member.
func (p partitions) Stale(ctx context.Context, name string) (bool, error) {
	if p.history == nil {
		return false, nil
	}
	return p.history.LeftBehind(ctx, name)
}
