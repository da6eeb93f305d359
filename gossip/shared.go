package gossip

import (
	"context"
	"net"
	"time"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/history"
	"github.com/mootkube/moot/gossip/store"
)

// newHistory returns this node's part in the history that the members share.
func (a *Agent) newHistory(s *store.Store) *history.History {
	return history.New(history.Config{
		Name: a.cfg.Name, Store: s, Log: a.log, Lease: a.cfg.Lease, Pulse: a.cfg.Heartbeat,
		Members: a.historyMembers, Dial: a.dialHistory, CountAsYoungest: a.countAsYoungest,
	})
}

// shareHistory takes part in the shared history until ctx ends.
func (a *Agent) shareHistory(ctx context.Context) error {
	if a.history == nil {
		return nil
	}
	select {
	case <-a.ready: // who is there is known
	case <-ctx.Done():
		return nil
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		a.tellShown(ctx)
	}()
	defer func() { <-done }()
	return a.history.Run(ctx)
}

// tellShown wakes those who wait for changes of others when some were copied, and the
// history when the members have changed.
func (a *Agent) tellShown(ctx context.Context) {
	changed, cancel := a.Subscribe()
	defer cancel()
	for {
		more := a.cfg.Shared.Shown()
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
			Name: m.Name, Number: m.Number, Birth: m.Birth, Self: m.Self,
			Alive: m.State == StateAlive || m.State == StateSuspect, Able: m.History,
		})
	}
	return out
}

func (a *Agent) dialHistory(ctx context.Context, name string) (net.Conn, error) {
	return a.Dial(ctx, name, ProtocolHistory)
}

// Upstream is [history.History.Upstream]. It needs [Config.Shared].
func (a *Agent) Upstream() (name string, changed <-chan struct{}) { return a.history.Upstream() }

// countAsYoungest has this node lead last: the others went on without it.
func (a *Agent) countAsYoungest() {
	err := a.setCard(func(c *card) {
		c.birth = max(c.birth+1, crdt.StampAt(a.cfg.Now()))
		a.started = time.Now() // else the others would count as younger still
	})
	if err != nil {
		a.log.Debug("birth is not announced", "err", err)
	}
}

// joins reports whether this node is going to have the history of a member that takes
// over what it has.
func (a *Agent) joins(name string) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.history != nil && a.members[name].History && !a.history.Solo()
}

// parts is what package exchange asks about the parts of the cluster.
type parts struct{ *Agent }

// Takes reports whether this node takes over a member's changes by merging, and
// returns a channel that is closed when that may have changed. Where members share a
// history, its leader alone does, from those that are not its followers.
func (p parts) Takes(name string) (bool, <-chan struct{}) {
	if p.history == nil {
		return true, nil
	}
	changed := p.history.Changed()
	return p.history.Takes(name), changed
}

// Stale reports whether the history that this node leads has left a member behind.
func (p parts) Stale(ctx context.Context, name string) (bool, error) {
	if p.history == nil {
		return false, nil
	}
	return p.history.LeftBehind(ctx, name)
}
