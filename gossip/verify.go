package gossip

import (
	"context"
	"math/rand/v2"
	"time"
)

// When serf reports a member as failed, this node calls it over TCP before it counts as dead.
// Datagrams may be lost where a connection works, and a member that was briefly offline itself may
// accuse others. A tailed member is called as soon as its stream is silent or broken. The result is
// then ready when serf decides, and a failed call confirms the death immediately. In large clusters
// the calls are spread out, which gives a live member time to refute most accusations itself.
//
// serf waits a long time for other members to confirm a suspicion. A node that receives nothing
// from any peer will get no confirmation, so it relies on its own calls.
const (
	verifyWithin      = 500 * time.Millisecond
	verifySoon        = 250 * time.Millisecond // after a call to a member that serf has not declared dead
	verifyAgain       = 3 * time.Second        // while serf reports a failure but the member answers
	verifySpreadAbove = 200                    // up to this many members, all call immediately
	verifySpread      = time.Millisecond       // per member, in larger clusters
)

// verification is the state of the calls to one member.
type verification struct {
	busy     bool
	called   bool // at least one call has finished
	answered bool
	next     time.Time // earliest time of the next call
}

// due reports whether it is time to call the member.
func (c *verification) due(now time.Time) bool {
	return !c.busy && !now.Before(c.next)
}

// callResult is the outcome of one call.
type callResult struct {
	name     string
	of       *verification
	answered bool
}

// suspicious reports whether to call a member: serf reports it as failed, or its stream suggests
// that it is dead.
func (w *membersLoop) suspicious(name string, now time.Time) bool {
	p, ok := w.peers[name]
	if !ok || p.metadata.leaving || now.Before(p.metadata.restart) || p.serfStatus != serfAlive && p.serfStatus != serfFailed {
		return false
	}
	e := w.evidence[name]
	if !e.known {
		return p.serfStatus == serfFailed || w.allSilent >= w.agent.limits().suspect
	}
	return e.broken || e.silent >= w.agent.limits().suspect+e.slack
}

// allSilentFor returns how long all tailed members have been silent, beyond their links' slack.
func (w *membersLoop) allSilentFor() time.Duration {
	least := time.Duration(-1)
	for name, p := range w.peers {
		if e := w.evidence[name]; e.known && p.serfStatus == serfAlive && (least < 0 || e.silent-e.slack < least) {
			least = max(0, e.silent-e.slack)
		}
	}
	return max(0, least)
}

// verify calls members that may be dead. It returns the members that serf reports as failed but
// that may be alive, and the members that a call has shown to be dead.
func (w *membersLoop) verify(ctx context.Context, now time.Time) (unconfirmed, gone []string) {
	limits := w.agent.limits()
	w.allSilent = w.allSilentFor()
	for name := range w.calls {
		if !w.suspicious(name, now) {
			delete(w.calls, name)
		}
	}
	w.agent.mu.Lock()
	held := w.agent.members
	w.agent.mu.Unlock()
	for name, p := range w.peers {
		if !w.suspicious(name, now) {
			continue
		}
		if p.serfStatus == serfFailed && (held[name].State == StateDead || held[name].State == StateStalled) {
			delete(w.calls, name)
			gone = append(gone, name)
			continue
		}
		c, ok := w.calls[name]
		if !ok {
			c = &verification{next: now}
			if len(w.peers) > verifySpreadAbove && !w.evidence[name].known {
				c.next = now.Add(rand.N(time.Duration(len(w.peers)) * verifySpread))
			}
			w.calls[name] = c
		}
		if c.due(now) {
			c.busy = true
			w.call(ctx, p, c)
		}
		switch {
		case p.serfStatus != serfFailed:
			if w.allSilent >= limits.dead && c.called && !c.answered {
				gone = append(gone, name)
			}
		case c.called && !c.answered && (!w.evidence[name].known || w.evidence[name].silent >= limits.called+w.evidence[name].slack):
			gone = append(gone, name)
		case !c.called || c.answered:
			unconfirmed = append(unconfirmed, name)
		}
	}
	return unconfirmed, gone
}

func (w *membersLoop) call(ctx context.Context, p peer, c *verification) {
	w.wg.Go(func() {
		callCtx, cancel := context.WithTimeout(ctx, verifyWithin+w.agent.link(p.name).slack())
		defer cancel()
		_, err := w.agent.askAt(callCtx, w.run, p.addr, p.name)
		select {
		case w.callResults <- callResult{name: p.name, of: c, answered: err == nil}:
		case <-ctx.Done():
		}
	})
}

// recordCallResult records the outcome of a call.
func (w *membersLoop) recordCallResult(v callResult, now time.Time) {
	c := w.calls[v.name]
	if c == nil || c != v.of {
		return // the result is no longer needed
	}
	c.busy, c.called, c.answered = false, true, v.answered
	c.next = now.Add(verifySoon)
	if v.answered && w.peers[v.name].serfStatus == serfFailed {
		c.next = now.Add(verifyAgain)
	}
}
