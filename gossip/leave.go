package gossip

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/mootkube/moot/gossip/crdt"
)

// updateMetadata changes this node's serf tags and waits until they have been broadcast.
func (a *Agent) updateMetadata(change func(*metadata)) error {
	a.announce.Lock()
	defer a.announce.Unlock()
	a.mu.Lock()
	change(&a.metadata)
	tags, r := a.metadata.tags(), a.running
	a.mu.Unlock()
	a.stale.Store(true)
	a.look.Fire()
	if r == nil {
		return errNotRunning
	}
	if err := r.serf.SetTags(tags); err != nil {
		return fmt.Errorf("announce change of tags: %w", err)
	}
	return nil
}

// Restarting announces that this node will be down for at most window, and gives up leadership. Its
// pods are not moved during that time. A zero window withdraws the announcement.
func (a *Agent) Restarting(window time.Duration) error {
	return a.updateMetadata(func(c *metadata) {
		c.restart = time.Time{}
		if window > 0 {
			c.restart = a.cfg.Now().Add(window)
		}
	})
}

// Leave takes this node out of the cluster. It gives up leadership, waits until a peer has all of
// this replica's changes, deletes this node's member record and leaves serf. Run continues until
// its context ends. If no peer takes over the changes, the node stays a member.
func (a *Agent) Leave(ctx context.Context) error {
	r := a.current()
	if r == nil {
		return errNotRunning
	}
	if err := a.updateMetadata(func(c *metadata) { c.leaving = true }); err != nil {
		a.log.Warn("cannot announce that this node is leaving", "err", err)
	}
	if err := a.handOver(ctx); err != nil {
		if err := a.updateMetadata(func(c *metadata) { c.leaving = false }); err != nil {
			a.log.Warn("cannot announce that this node stays", "err", err)
		}
		return fmt.Errorf("leave: %w", err)
	}
	if err := a.cfg.Store.Delete(ctx, MembersPrefix+a.cfg.Name); err != nil {
		return fmt.Errorf("leave: %w", err)
	}
	if err := a.handOver(ctx); err != nil {
		return fmt.Errorf("leave: %w", err)
	}
	if err := r.serf.Leave(); err != nil {
		return fmt.Errorf("leave: %w", err)
	}
	return nil
}

// handOver waits until a live peer has all of this replica's changes. If there are other members
// but none is alive, it fails when ctx ends.
func (a *Agent) handOver(ctx context.Context) error {
	goal := a.cfg.Store.Vector()
	tick := time.NewTicker(checkEvery)
	defer tick.Stop()
	for {
		alone, behind := a.has(goal)
		if alone || behind == "" {
			return nil
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("hand over: %s lacks changes that only this node may have: %w", behind, ctx.Err())
		case <-tick.C:
		}
	}
}

// has checks whether a live peer includes goal. If so, behind is empty; otherwise it names a peer
// that does not. alone is true if there are no other members.
func (a *Agent) has(goal crdt.Vector) (alone bool, behind string) {
	alone = true
	for _, m := range a.Members() {
		if m.Self || m.State == StateLeft {
			continue
		}
		alone = false
		if m.State == StateAlive && a.link(m.Name).knownVector().Includes(goal) {
			return false, ""
		}
		if behind == "" || m.State == StateAlive {
			behind = m.Name
		}
	}
	return alone, behind
}

// ErrLive means that the member to be removed is not dead.
var ErrLive = errors.New("member is alive")

// removeCalls is how many times CheckDead calls a member that is not known to be dead.
const removeCalls = 3

// CheckDead returns [ErrLive] if the member answers. A member that was just stopped and is still
// expected back counts as dead if it does not answer. The check takes about two seconds at most.
func (a *Agent) CheckDead(ctx context.Context, name string) error {
	r := a.current()
	if r == nil {
		return errNotRunning
	}
	a.mu.Lock()
	m, ok := a.members[name]
	a.mu.Unlock()
	switch {
	case !ok:
		return fmt.Errorf("remove %s: no such member", name)
	case m.Self || m.Live() && a.answers(ctx, r, m):
		return fmt.Errorf("remove %s: %w; let it leave, or stop it first", name, ErrLive)
	case ctx.Err() != nil:
		return fmt.Errorf("remove %s: %w", name, ctx.Err())
	}
	return nil
}

// Remove removes a member permanently. The caller has either checked with [Agent.CheckDead] that it
// is dead, or wants to expel it.
func (a *Agent) Remove(ctx context.Context, name string) error {
	r := a.current()
	if r == nil {
		return errNotRunning
	}
	if err := a.cfg.Store.Delete(ctx, MembersPrefix+name); err != nil {
		return fmt.Errorf("remove %s: %w", name, err)
	}
	if err := r.serf.RemoveFailedNode(name); err != nil {
		return fmt.Errorf("remove %s: %w", name, err)
	}
	a.stale.Store(true)
	a.look.Fire()
	return nil
}

// answers reports whether a member answers one of a few calls.
func (a *Agent) answers(ctx context.Context, r *running, m Member) bool {
	for range removeCalls {
		callCtx, cancel := context.WithTimeout(ctx, verifyWithin+a.link(m.Name).slack())
		_, err := a.askAt(callCtx, r, m.Addr, m.Name)
		cancel()
		if err == nil {
			return true
		}
		select {
		case <-time.After(verifySoon):
		case <-ctx.Done():
			return false
		}
	}
	return false
}

// SetKeys replaces the gossip keys: the first encrypts, all decrypt. To rotate without an outage,
// first add the new key on every member, then move it to the front, then drop the old key.
func (a *Agent) SetKeys(keys [][]byte) error {
	if err := validKeys(keys); err != nil {
		return err
	}
	r := a.current()
	if r == nil {
		return errNotRunning
	}
	a.pinger.setKeys(keys)
	return setKeys(r.keyring, keys)
}
