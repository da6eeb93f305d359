package gossip

import (
	"math/rand/v2"
	"net/netip"
	"time"

	"github.com/mootkube/moot/gossip/ping"
)

// A silent daemon does not mean that its machine is dead. So this node watches the machine of each
// member that is not plainly alive, by pinging its fence. It starts halfway to the suspicion, so the
// answer is there before anybody acts on the silence. If the fence does not answer, other members
// are asked to ping it too.
const (
	pingUrgently = checkEvery / 2     // on each tick, until the first answer
	pingWatched  = 3 * checkEvery / 2 // on every second tick
	pingDead     = time.Second / 4    // more in large clusters; its pods get traffic again when it answers
	pingAlive    = 10 * time.Second   // finds out whether pings get through
	pingMissing  = 2 * time.Second    // while they do not
	maxMissed    = 8                  // routine pings, before the fence counts as unreachable
	relays       = 2                  // members that are asked to ping
)

// machine is what the pings show about a member's machine. Durations count only while this node
// runs, like a stream's silence.
type machine struct {
	boot     ping.Boot // as announced; without an announcement, that of the first answer
	answered bool      // pings get through to the fence
	rebooted bool      // the fence answered with another boot ID
	missed   int       // routine pings since the last answer

	watching    bool
	watched     time.Duration // since the watch began
	fresh       bool          // the fence has answered during this watch
	quiet       time.Duration // since the last sign of life from the daemon or the fence
	quietDirect time.Duration // likewise, without answers through other members

	pinged  time.Time
	verdict verdict
}

// verdict is the conclusion about a watched machine. The zero value means that there is none.
type verdict struct {
	running   bool // its fence answers
	reachable bool // it answers this node directly, or has had no time to
	undecided bool // the first answer may be on its way
	lost      bool // it has stopped answering, or has rebooted
}

// pong is an answer from a member's fence.
type pong struct {
	name    string
	boot    ping.Boot
	relayed bool
}

// advance lets time pass. e is the evidence of the member's stream.
func (m *machine) advance(watch bool, e evidence, elapsed time.Duration) {
	switch {
	case !watch:
		m.watching, m.fresh = false, false
		return
	case !m.watching:
		m.watching, m.fresh, m.watched, m.quiet, m.quietDirect = true, false, 0, e.silent, e.silent
	default:
		m.watched, m.quiet, m.quietDirect = m.watched+elapsed, m.quiet+elapsed, m.quietDirect+elapsed
	}
	if e.known {
		m.quiet, m.quietDirect = min(m.quiet, e.silent), min(m.quietDirect, e.silent)
	}
}

// hear records an answer.
func (m *machine) hear(p pong) {
	if m.boot == 0 {
		m.boot = p.boot
	}
	if m.rebooted = p.boot != m.boot; m.rebooted {
		return
	}
	m.answered, m.fresh, m.quiet = true, true, 0
	if !p.relayed {
		m.quietDirect, m.missed = 0, 0
	}
}

func (m *machine) judge(t thresholds) verdict {
	switch {
	case !m.watching:
		return verdict{}
	case m.rebooted, m.answered && m.quiet >= t.called:
		return verdict{lost: true}
	}
	untried := !m.answered && m.missed == 0 && m.watched < 2*checkEvery
	return verdict{running: m.fresh, reachable: untried || m.answered && m.quietDirect < t.suspect, undecided: !m.fresh && m.watched < verifyWithin}
}

// apply corrects the state that the daemon's silence suggests. before is the member's previous state.
func (v verdict) apply(m Member, before State) Member {
	switch {
	case m.State == StateRestarting && v.lost:
		m.State, m.Until = StateDead, time.Time{}
	case m.State == StateDead && v.running:
		m.State = StateStalled
	case m.State == StateDead && v.undecided && before != "" && before != StateDead:
		m.State = StateSuspect
	}
	m.Reachable = v.reachable && (m.State == StateSuspect || m.State == StateStalled)
	return m
}

// watchMachines sends the pings that are due, and reports whether a verdict has changed.
func (w *membersLoop) watchMachines(now time.Time, elapsed time.Duration) (changed bool) {
	a := w.agent
	if a.cfg.Boot == 0 {
		return false
	}
	a.mu.Lock()
	members := a.members // replaced, never modified
	a.mu.Unlock()
	for name := range w.machines {
		if _, ok := members[name]; !ok {
			delete(w.machines, name)
		}
	}
	for name, member := range members {
		p, known := w.peers[name]
		m := w.machines[name]
		if member.Self || member.State == StateLeft || known && p.metadata.boot == 0 { // older versions answer no pings
			delete(w.machines, name)
			continue
		}
		if m == nil || known && m.boot != p.metadata.boot {
			changed = changed || m != nil
			m = &machine{boot: p.metadata.boot}
			w.machines[name] = m
		}
		e, limits := w.evidence[name], a.limits()
		m.advance(member.State != StateAlive || p.serfStatus != serfAlive || e.known && (e.broken || e.silent >= limits.suspect/2), e, elapsed)
		if m.watching {
			limits = limits.plus(a.link(name).slack())
		}
		v := m.judge(limits)
		changed, m.verdict = changed || v != m.verdict, v
		if (m.watching || e.known) && now.Sub(m.pinged) >= m.interval(member.State, len(members)) {
			m.pinged = now
			w.ping(member, m, members)
		}
	}
	return changed
}

// interval returns the time between two pings.
func (m *machine) interval(s State, members int) time.Duration {
	switch {
	case !m.watching && m.answered && m.missed == 0:
		return pingAlive
	case !m.watching:
		return pingMissing
	case s == StateDead:
		return pingDead * time.Duration(1+members/16)
	case !m.fresh && m.watched < verifyWithin:
		return pingUrgently
	}
	return pingWatched
}

// ping pings a member's fence, also through others if the last pings got no answer.
func (w *membersLoop) ping(to Member, m *machine, members map[string]Member) {
	send := func(at netip.AddrPort, relayed bool) {
		_ = w.agent.sendPing(w.run, at, ping.Request{To: to.Name, Relay: relayed}, func(r ping.Reply) { // errors are like packet loss
			select {
			case w.pongs <- pong{name: to.Name, boot: r.Boot, relayed: relayed}:
			default:
			}
		})
	}
	send(to.Addr, false)
	if !m.watching {
		w.agent.link(to.Name).setPingsLost(m.missed >= maxMissed)
		m.answered = m.answered && m.missed < maxMissed
		m.missed++
		return
	}
	if m.watched < 2*checkEvery || m.quietDirect < 3*checkEvery {
		return
	}
	var others []netip.AddrPort
	for name, other := range members {
		if other.State == StateAlive && name != to.Name && w.peers[name].metadata.boot != 0 {
			others = append(others, other.Addr)
		}
	}
	rand.Shuffle(len(others), func(i, j int) { others[i], others[j] = others[j], others[i] })
	for _, at := range others[:min(relays, len(others))] {
		send(at, true)
	}
}
