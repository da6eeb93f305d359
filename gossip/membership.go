package gossip

import (
	"context"
	"maps"
	"net/netip"
	"sync"
	"time"

	"github.com/mootkube/moot/gossip/crdt"
)

const (
	checkEvery   = 100 * time.Millisecond // interval of the membership loop
	checkCost    = 500 * time.Microsecond // per member: minimum pause between two reads of serf's list
	recordsEvery = 500 * time.Millisecond // minimum pause between two reads of the member records
)

// watchMembers is the membership loop. It keeps the member list up to date and keeps a stream open
// to each peer that this node tails.
func (a *Agent) watchMembers(ctx context.Context, r *running) error {
	w := membersLoop{
		agent: a, run: r, follows: make(map[string]*following), memberRecords: map[string]MemberRecord{}, evidence: map[string]evidence{},
		calls: make(map[string]*verification), callResults: make(chan callResult),
		machines: make(map[string]*machine), pongs: make(chan pong, 256),
	}
	a.stale.Store(true)
	tick := time.NewTicker(checkEvery)
	defer tick.Stop()
	last := time.Now()
	for {
		now := time.Now()
		w.step(ctx, now, min(now.Sub(last), 2*checkEvery))
		last = now
		look := a.look
		if now.Before(w.rest) {
			look = nil // wait for the next tick
		}
		select {
		case <-ctx.Done():
			w.wg.Wait()
			return nil
		case <-look:
		case <-tick.C:
		case v := <-w.callResults:
			w.recordCallResult(v, time.Now())
			w.recheck = true
		case p := <-w.pongs:
			if m := w.machines[p.name]; m != nil {
				m.hear(p)
			}
		case done := <-a.refreshes:
			a.stale.Store(true)
			w.readAt, w.rest = time.Time{}, time.Time{}
			w.step(ctx, time.Now(), 0)
			close(done)
		}
	}
}

// refresh waits until the membership loop has re-read the members.
func (a *Agent) refresh(ctx context.Context) {
	done := make(chan struct{})
	select {
	case a.refreshes <- done:
		select {
		case <-done:
		case <-ctx.Done():
		}
	case <-ctx.Done():
	}
}

// membersLoop is the private state of the membership loop.
type membersLoop struct {
	agent         *Agent
	run           *running
	peers         map[string]peer
	rest          time.Time // when serf may be read again
	memberRecords map[string]MemberRecord
	read          int64     // the store's revision when the member records were read
	readAt        time.Time // the time of that read
	evidence      map[string]evidence
	until         time.Time // the earliest end of an announced restart
	calls         map[string]*verification
	callResults   chan callResult
	recheck       bool          // the result of a call has arrived
	allSilent     time.Duration // how long all tailed peers had been silent at the last check
	machines      map[string]*machine
	pongs         chan pong // answers are dropped if it is full
	follows       map[string]*following
	peerSelector  peerSelector
	wg            sync.WaitGroup
}

// following is the goroutine that tails one peer.
type following struct {
	link   *link
	cancel context.CancelFunc
}

// step runs one iteration of the loop.
func (w *membersLoop) step(ctx context.Context, now time.Time, elapsed time.Duration) {
	a := w.agent
	dirty := false
	if !now.Before(w.rest) && a.stale.Swap(false) {
		dirty = true
		w.peers = a.readPeers(w.run.serf)
		w.rest = now.Add(time.Duration(len(w.peers)) * checkCost)
	}
	if w.readMemberRecords(ctx, now) {
		dirty = true
	}
	if w.recheck {
		w.recheck, dirty = false, true
	}
	if w.collectEvidence(elapsed) || !w.until.IsZero() && !now.Before(w.until) {
		dirty = true
	}
	if w.watchMachines(now, elapsed) {
		dirty = true
	}
	for _, c := range w.calls {
		dirty = dirty || c.due(now)
	}
	if dirty {
		unconfirmed, gone := w.verify(ctx, now)
		w.compute(now, unconfirmed, gone)
	}
	if dirty || w.peerSelector.due(now) {
		w.follow(ctx, now)
	}
}

// readMemberRecords re-reads the member records if the store has changed. It reports whether they
// differ.
func (w *membersLoop) readMemberRecords(ctx context.Context, now time.Time) bool {
	rev := w.agent.cfg.Store.Revision()
	if rev == w.read || now.Sub(w.readAt) < recordsEvery {
		return false
	}
	memberRecords, err := readMemberRecords(ctx, w.agent.cfg.Store)
	if err != nil && ctx.Err() == nil {
		w.agent.log.Warn("cannot read member records", "err", err)
	}
	if memberRecords == nil {
		return false
	}
	w.read, w.readAt = rev, now
	if maps.EqualFunc(memberRecords, w.memberRecords, sameForMembership) {
		return false
	}
	w.memberRecords = memberRecords
	return true
}

// collectEvidence collects the evidence of all streams and reports whether it could change a member's state.
func (w *membersLoop) collectEvidence(elapsed time.Duration) bool {
	limits := w.agent.limits()
	fresh := make(map[string]evidence, len(w.follows))
	changed := false
	for name, f := range w.follows {
		e := f.link.look(elapsed)
		old := w.evidence[name]
		if e.known != old.known || e.broken != old.broken || limits.reached(e) != limits.reached(old) {
			changed = true
		}
		fresh[name] = e
	}
	for name, e := range w.evidence {
		if _, ok := fresh[name]; !ok && e.known {
			changed = true // its stream no longer shows that it is alive
		}
	}
	w.evidence = fresh
	return changed
}

// limits returns the silence thresholds.
func (a *Agent) limits() thresholds {
	return thresholds{suspect: a.cfg.SuspectAfter, called: 7 * a.cfg.DeadAfter / 10, dead: a.cfg.DeadAfter}
}

// compute rebuilds the member list and notifies subscribers. The members in unconfirmed do not
// count as dead yet, although serf reports them as failed. The members in gone are dead, even if
// their streams were active a moment ago.
func (w *membersLoop) compute(now time.Time, unconfirmed, gone []string) {
	a := w.agent
	heard := maps.Clone(w.evidence)
	for _, name := range unconfirmed {
		heard[name] = evidence{known: true}
	}
	for _, name := range gone {
		e := heard[name]
		e.gone = true
		heard[name] = e
	}
	a.mu.Lock()
	v := view{now: now, self: a.self(now), peers: w.peers, memberRecords: w.memberRecords, evidence: heard, machines: w.machines, before: a.members, limits: a.limits()}
	members := v.members()
	changed := !maps.Equal(members, a.members)
	for name, m := range members {
		if a.history != nil && m.RunsOlderVersion() && !a.members[name].RunsOlderVersion() {
			a.log.Warn("a member runs an older version of moot: upgrade it", "member", name)
		}
	}
	a.members = members
	a.liveOrigins = make(map[crdt.Origin]bool, len(members))
	for _, m := range members {
		if m.Live() && !m.Self {
			a.liveOrigins[m.Origin] = true
		}
	}
	a.failed = make(map[string]bool)
	for name, p := range w.peers {
		if p.serfStatus == serfFailed {
			a.failed[name] = true
		}
	}
	a.sparse = len(a.liveOrigins)+1 > a.cfg.Mesh
	w.until = time.Time{}
	for _, m := range members {
		if !m.Until.IsZero() && (w.until.IsZero() || m.Until.Before(w.until)) {
			w.until = m.Until
		}
	}
	leader, _ := Elect(sorted(members))
	if leader.Name != a.leader {
		a.leader, a.since = leader.Name, now
		a.leaders++
		a.log.Info("leader changed", "leader", leader.Name, "leaders", a.leaders)
	}
	a.mu.Unlock()
	a.reportLivePeers(members)
	if changed {
		a.changed.Fire()
		a.readers.Fire()
	}
}

// reportLivePeers tells the waiting writers which peers are live.
func (a *Agent) reportLivePeers(members map[string]Member) {
	live := make(map[string]bool, len(members))
	for name, m := range members {
		live[name] = m.State == StateAlive || m.State == StateRestarting
	}
	a.exchange.Acks.SetLive(live)
}

// follow starts and stops streams so that this node tails the selected peers.
func (w *membersLoop) follow(ctx context.Context, now time.Time) {
	a := w.agent
	live := make(map[string]bool, len(w.peers))
	limits := a.limits()
	for name, p := range w.peers {
		e := w.evidence[name]
		if p.serfStatus == serfAlive || p.serfStatus == serfFailed && e.known && (!e.broken || e.silent < limits.called+e.slack) {
			live[name] = true
		}
	}
	want := w.peerSelector.choose(now, a.cfg.Name, live, a.cfg.Mesh, a.cfg.Degree)
	for name, f := range w.follows {
		if !want[name] {
			f.cancel()
			f.link.want(false)
			delete(w.follows, name)
		}
	}
	for name := range want {
		if _, ok := w.follows[name]; ok {
			continue
		}
		ctx, cancel := context.WithCancel(ctx)
		l := a.link(name)
		l.want(true)
		w.follows[name] = &following{link: l, cancel: cancel}
		w.wg.Go(func() {
			defer cancel()
			a.follow(ctx, w.run, l)
		})
	}
}

// addressOf returns a member's gossip address.
func (a *Agent) addressOf(name string) (netip.AddrPort, bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	m, ok := a.members[name]
	return m.Addr, ok && m.Addr.IsValid()
}

// knownAddress reports whether addr belongs to a known member.
func (a *Agent) knownAddress(addr netip.Addr) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, m := range a.members {
		if m.Addr.Addr() == addr {
			return true
		}
	}
	return false
}
