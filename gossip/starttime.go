package gossip

import (
	"time"

	"github.com/mootkube/moot/gossip/crdt"
)

// A daemon's start time comes from its wall clock, which may be wrong by years: a machine without a
// hardware clock uses the time of its last shutdown until it reaches a time server. Members
// therefore also exchange their uptime, which neither a wrong wall clock nor a later correction
// affects.

// seniority describes how long a daemon has been running.
type seniority struct {
	startTime crdt.Timestamp // as announced
	age       time.Duration  // uptime, by the monotonic clock
}

// correctedStartTime returns the start time that s should announce after it has learned of others. It is
// unchanged unless it makes s look older than a member that has clearly been running longer. Then
// it becomes that member's start time plus the difference of their uptimes.
//
// Only the younger member changes its start time, and only to a later one. The member with the
// longest uptime never changes its own, and every other member changes at most once for each member
// that has been running longer. An uptime that was reported a while ago is too small, which errs on
// the side of no change.
func (s seniority) correctedStartTime(others ...seniority) crdt.Timestamp {
	startTime := s.startTime
	for _, o := range others {
		longer := o.age - s.age
		if s.startTime >= o.startTime || longer <= ageError(o.age) {
			continue
		}
		startTime = max(startTime, o.startTime+1, crdt.TimestampAt(o.startTime.Time().Add(longer)))
	}
	return startTime
}

// ageError is the tolerance for comparing uptimes. Clocks run at slightly different rates, and
// daemons that start together count as equally old.
func ageError(age time.Duration) time.Duration { return time.Second + age/1000 }

// seniority returns the seniority of this node and, if known, of its leader. Both are sent in the
// greeting, so a node that contacts any member can compare itself with the leader before it joins.
func (a *Agent) seniority() (own, lead seniority) {
	a.mu.Lock()
	defer a.mu.Unlock()
	now := time.Now()
	own = seniority{startTime: a.metadata.startTime, age: now.Sub(a.started)}
	if l := a.links[a.leader]; l != nil && a.leader != a.cfg.Name {
		lead = l.seniority(a.members[a.leader].StartTime, now)
	}
	return own, lead
}

// startTime returns the start time that this node announces.
func (a *Agent) startTime() crdt.Timestamp {
	own, _ := a.seniority()
	return own.startTime
}

// handleGreeting handles the seniority in a member's greeting. When it returns, this node announces a start
// time that is consistent with that member's, and takes part in gossip.
func (a *Agent) handleGreeting(r *running, name string, theirs, lead seniority) {
	twin := name == a.cfg.Name // or this node itself, at another address
	if !twin {
		a.link(name).setSeniority(theirs)
	}
	own, _ := a.seniority()
	if startTime := own.correctedStartTime(theirs, lead); startTime != own.startTime {
		a.log.Warn("start time corrected: another member has been running longer", "by", name,
			"was", own.startTime.Time(), "is", startTime.Time())
		if err := a.updateMetadata(func(c *metadata) { c.startTime = max(c.startTime, startTime) }); err != nil {
			a.log.Debug("cannot announce start time", "err", err)
		}
	}
	if r != nil && !twin {
		r.transport.met.Store(true)
	}
}
