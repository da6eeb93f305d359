package gossip

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"time"
)

// serfStatus is a member's status according to serf.
type serfStatus int

const (
	serfUnknown serfStatus = iota // serf does not know it
	serfAlive
	serfFailed
	serfLeft
)

// peer is a member as serf reports it.
type peer struct {
	name       string
	addr       netip.AddrPort
	metadata   metadata
	serfStatus serfStatus
}

// thresholds are durations of silence. After suspect, a peer is suspect. If serf reports it as
// failed, it is dead after called when a call has failed too, and after dead otherwise.
type thresholds struct {
	suspect, called, dead time.Duration
}

// plus returns the thresholds for a slow link; see [link.slack].
func (t thresholds) plus(slack time.Duration) thresholds {
	return thresholds{suspect: t.suspect + slack, called: t.called + slack, dead: t.dead + slack}
}

// reached returns how many thresholds a stream's silence has reached.
func (t thresholds) reached(e evidence) int {
	n := 0
	for _, limit := range []time.Duration{t.suspect, t.called, t.dead} {
		if e.silent >= limit+e.slack {
			n++
		}
	}
	return n
}

// state derives a member's state from serf's status, the stream's evidence and the member's
// announcements. Silence alone never makes a member dead. A member that serf reports as failed is
// only suspect while its stream was active a moment ago, because serf's datagrams may be lost where
// a stream works.
func state(p peer, e evidence, now time.Time, t thresholds) State {
	t = t.plus(e.slack)
	switch {
	case p.serfStatus == serfUnknown:
		return StateDead
	case p.serfStatus == serfLeft, p.metadata.leaving:
		return StateLeft
	case now.Before(p.metadata.restart):
		return StateRestarting
	case e.gone:
		return StateDead
	case p.serfStatus == serfFailed:
		if e.known && e.silent < t.dead {
			return StateSuspect
		}
		return StateDead
	case e.known && (e.broken || e.silent >= t.suspect):
		return StateSuspect
	}
	return StateAlive
}

// view is the input from which the member list is computed.
type view struct {
	now           time.Time
	self          Member
	peers         map[string]peer
	memberRecords map[string]MemberRecord
	evidence      map[string]evidence
	machines      map[string]*machine
	before        map[string]Member // as last computed
	limits        thresholds
}

// members computes the member list. Members that left stay in it while serf or the previous list
// has them, so that their objects can be cleaned up.
func (v view) members() map[string]Member {
	out := make(map[string]Member, len(v.peers)+1)
	for name, reg := range v.memberRecords {
		m, ok := v.before[name]
		if !ok {
			m = Member{Name: name, Number: reg.Number, Addr: reg.Address, Version: reg.Version, Unheard: true}
		}
		m.State = StateDead
		out[name] = m
	}
	for name, m := range v.before {
		if _, registered := v.memberRecords[name]; !registered && !m.Self {
			m.State = StateLeft // serf's status may override this below
			out[name] = m
		}
	}
	for name, p := range v.peers {
		m := Member{
			Name: name, Number: p.metadata.number, Origin: p.metadata.origin, StartTime: p.metadata.startTime,
			Addr: p.addr, API: p.metadata.api, Version: p.metadata.version, Until: p.metadata.restart, NoPods: p.metadata.noPods, History: p.metadata.history,
		}
		m.State = state(p, v.evidence[name], v.now, v.limits)
		if !v.now.Before(m.Until) {
			m.Until = time.Time{}
		}
		out[name] = v.finishRestart(m, v.before[name])
	}
	out[v.self.Name] = v.self
	for name, m := range out {
		b, known := v.before[name]
		var verdict verdict
		if machine := v.machines[name]; machine != nil {
			verdict = machine.verdict
		}
		m = verdict.apply(m, b.State)
		m.Since = v.now
		if known && b.State == m.State && b.StartTime == m.StartTime {
			m.Since = b.Since
		}
		m.Silent = v.silentSince(m, b)
		out[name] = m
	}
	return out
}

// finishRestart keeps a member in the restarting state briefly after serf has seen its new daemon.
// b is the member's previous entry. The stream to the old daemon is still broken then, and a
// suspicion would abort the connections that are being opened to its pods.
func (v view) finishRestart(m, b Member) Member {
	if m.State != StateSuspect || b.State != StateRestarting || !v.now.Before(b.Until) {
		return m
	}
	m.State, m.Until = StateRestarting, b.Until
	if soon := v.now.Add(v.limits.dead); soon.Before(m.Until) {
		m.Until = soon
	}
	return m
}

// silentSince returns the time since which a member has been silent. b is its previous entry.
// Silence during an announced restart does not count.
func (v view) silentSince(m, b Member) time.Time {
	isSilent := func(s State) bool { return s == StateSuspect || s == StateStalled || s == StateDead }
	switch {
	case !isSilent(m.State):
		return time.Time{}
	case isSilent(b.State) && b.StartTime == m.StartTime:
		return b.Silent
	case b.State == StateAlive:
		return v.now.Add(-v.evidence[m.Name].silent)
	}
	return v.now
}

// sorted returns the members in order of name.
func sorted(members map[string]Member) []Member {
	return slices.SortedFunc(maps.Values(members), func(a, b Member) int { return cmp.Compare(a.Name, b.Name) })
}
