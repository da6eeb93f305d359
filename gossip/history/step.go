package history

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/store"
	"github.com/mootkube/moot/gossip/term"
)

// near is how many changes may be missing in the other part's leader when this one
// resigns: writes wait until it has them. It doubles each [Config.Lease], so that a part
// in which much is written joins, too.
const near = 500

// silentFor is for how many leases a member may be silent that is not dead by the
// membership's word: a candidate does not stand without it before, nor does a leader go on
// alone. Machines that are far too busy take up to two.
const silentFor = 4

// step does what is to be done next. It reports false when that is nothing.
func (h *History) step(ctx context.Context) bool {
	h.mu.Lock()
	role, solo := h.role, h.solo
	h.mu.Unlock()
	if solo {
		return h.stepSolo(ctx)
	}
	if role == term.Leader {
		return h.stepLeader(ctx)
	}
	return h.stepFollower(ctx)
}

// stepSolo finds a shared history, or begins one, once all members know how to.
func (h *History) stepSolo(ctx context.Context) bool {
	others, older := h.others()
	h.mu.Lock()
	h.merging = older
	h.mu.Unlock()
	every := h.cfg.Pulse
	if older {
		every = h.cfg.Lease
	}
	if len(others) > 0 && !h.lookDue(every) {
		return false
	}
	answers := h.askAll(ctx, others[:min(len(others), askAtMost)], msgStatus, nothing{})
	if len(answers) < min(len(others), askAtMost) {
		return false // it may lead
	}
	if leader := bestLeader(answers); leader != nil {
		return h.joinPart(ctx, leader)
	}
	if older {
		return false
	}
	self := h.self()
	if len(others) > 0 && (others[0].age().before(self.age())) {
		return false // the oldest begins
	}
	if err := h.campaign(ctx, nil); err != nil {
		h.cfg.Log.Warn("the shared history is not begun", "err", err)
		return false
	}
	return true
}

// lookDue reports, now and then, that the others are to be looked at.
func (h *History) lookDue(every time.Duration) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if time.Since(h.looked) < every {
		return false
	}
	h.looked = time.Now()
	return true
}

// bestLeader returns the leader to follow among those that say that they lead.
func bestLeader(answers []*status) *status {
	var best *status
	for _, s := range answers {
		if s.Role == term.Leader && !s.Solo && (best == nil || yields(best, s)) {
			best = s
		}
	}
	return best
}

// yields reports whether leader a is to follow leader b: b's term took over from a's
// without it, or else b has run for longer.
func yields(a, b *status) bool {
	switch {
	case term.TookOver(b.At.Terms, a.At.Terms):
		return true
	case term.TookOver(a.At.Terms, b.At.Terms):
		return false
	}
	return b.age().before(a.age())
}

// stepLeader keeps the term's members those that are there, and looks for other
// parts.
func (h *History) stepLeader(ctx context.Context) bool {
	others, _ := h.others()
	if h.giveWay(ctx, others) {
		return true
	}
	voters, silent := h.roll(others)
	if len(silent) > 0 {
		// This node may have been the silent one, and the others gone on without it.
		answers := h.askAll(ctx, silent, msgStatus, nothing{})
		if leader := h.otherLeader(answers); leader != nil && h.joinPart(ctx, leader) {
			return true
		}
		waits := false
		for _, m := range silent {
			if h.stuck(m) {
				continue
			}
			waits = true
			if slices.ContainsFunc(answers, func(s *status) bool { return s.Name == m.Name && !s.Solo }) {
				voters = append(voters, m)
			}
		}
		if len(voters) == 0 && (waits || h.waking()) {
			return false // nobody has what this node would answer alone
		}
	}
	slices.SortFunc(voters, func(a, b Member) int { return a.age().compare(b.age()) })
	voters = voters[:min(len(voters), mostVoters-1)]
	if h.due(voters) {
		if err := h.campaign(ctx, voters); err != nil {
			h.cfg.Log.Debug("the term's members are not changed", "err", err)
			return false
		}
		return true
	}
	return h.lookForParts(ctx, others)
}

// giveWay gives up the lead when this node's disk keeps everyone from writing and
// another member's does not.
func (h *History) giveWay(ctx context.Context, others []Member) bool {
	why := h.cfg.Store.Fit(h.cfg.Lease)
	if why == nil || !h.lookDue(h.cfg.Lease) {
		return false
	}
	h.mu.Lock()
	members := slices.DeleteFunc(slices.Clone(others), func(m Member) bool { return !h.members[m.Name] })
	h.mu.Unlock()
	if !slices.ContainsFunc(h.askAll(ctx, members, msgStatus, nothing{}), func(s *status) bool { return s.Fit }) {
		return false
	}
	h.cfg.Log.Warn("this node gives up the lead of the cluster's history", "err", why)
	h.cfg.CountAsYoungest()
	h.stepDown(ctx, h.cfg.Lease)
	return true
}

// roll returns who is to be in the next term, and the members of this one that live by the
// membership's word and have not been heard of.
func (h *History) roll(others []Member) (voters, silent []Member) {
	now := time.Now()
	h.mu.Lock()
	defer h.mu.Unlock()
	h.confirmLocked()
	for _, m := range others {
		f := h.followers[m.Name]
		heard := f != nil && now.Sub(f.heard) < h.cfg.Lease/2 && now.Sub(f.lease) < h.cfg.Lease
		switch {
		case h.members[m.Name] && !heard:
			silent = append(silent, m)
		case heard && !f.stuck(silentFor*h.cfg.Lease) && (h.members[m.Name] || f.ready && f.open):
			voters = append(voters, m)
		}
	}
	return voters, silent
}

// stuck reports whether nobody is to wait for a member any longer.
func (h *History) stuck(m Member) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	f := h.followers[m.Name]
	return f == nil || f.stuck(silentFor*h.cfg.Lease)
}

// due reports whether this leader is to begin a term with the voters.
func (h *History) due(voters []Member) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	numbers := make(map[string]crdt.NodeNumber, len(voters))
	peers := make([]term.Peer, 0, len(voters))
	for _, m := range voters {
		numbers[m.Name], peers = m.Number, append(peers, term.Peer{Number: m.Number, Promised: h.later})
	}
	me := term.Member{Promised: h.term, Role: term.Leader, Members: []crdt.NodeNumber{h.term.Leader}}
	for name := range h.members {
		me.Members = append(me.Members, numbers[name])
	}
	return me.Begins(peers) || h.later.Compare(h.term) > 0
}

// lookForParts finds leaders of other parts, and joins one that is to lead.
func (h *History) lookForParts(ctx context.Context, others []Member) bool {
	var apart []Member
	h.mu.Lock()
	for _, m := range others {
		if f := h.followers[m.Name]; f == nil || !f.open {
			apart = append(apart, m)
		}
	}
	h.mu.Unlock()
	if len(apart) > 0 && !h.lookDue(h.cfg.Pulse) {
		return false
	}
	leader := h.otherLeader(h.askAll(ctx, apart[:min(len(apart), askAtMost)], msgStatus, nothing{}))
	if leader == nil {
		h.yield(false)
		return false
	}
	return h.joinPart(ctx, leader)
}

// otherLeader returns the leader among those who answered that this one is to follow,
// nil for none.
func (h *History) otherLeader(answers []*status) *status {
	leader := bestLeader(answers)
	if leader == nil {
		return nil
	}
	self := h.status()
	if !yields(self, leader) {
		return nil
	}
	if term.TookOver(leader.At.Terms, self.At.Terms) {
		h.cfg.CountAsYoungest()
	}
	return leader
}

// yield notes whether this node is to join another part: it takes over nothing any more.
func (h *History) yield(yes bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if yes == !h.yielding.IsZero() {
		return
	}
	if h.yielding = (time.Time{}); yes {
		h.yielding = time.Now()
	}
	h.changeLocked()
}

// joinPart gives up this node's own part and follows the leader of another, once
// that includes nearly all that this one has.
func (h *History) joinPart(ctx context.Context, leader *status) bool {
	h.yield(true)
	missing := uint64(0)
	for o, seq := range h.cfg.Store.Vector() {
		if has := leader.At.Vector[o]; has < seq {
			missing += seq - has
		}
	}
	h.mu.Lock()
	patience := min(time.Since(h.yielding)/h.cfg.Lease, 30)
	h.mu.Unlock()
	if missing > near<<patience {
		return false
	}
	h.cfg.Log.Info("this part of the cluster joins another", "leader", leader.Name, "missing there", missing)
	wait := h.cfg.Lease
	if term.TookOver(leader.At.Terms, h.cfg.Store.Position().Terms) {
		wait = 0 // nobody confirms them any more
	}
	h.stepDown(ctx, wait)
	return true
}

// stepFollower finds a leader, or becomes one.
func (h *History) stepFollower(ctx context.Context) bool {
	others, _ := h.others()
	asked := others[:min(len(others), askAtMost)]
	answers := h.askAll(ctx, asked, msgStatus, nothing{})
	apart := false
	if s := h.whomToFollow(answers); s != nil {
		began := time.Now()
		h.mu.Lock()
		h.led = began
		h.mu.Unlock()
		err := h.copyFrom(ctx, s.Name, 0)
		h.cfg.Log.Debug("history is not copied any more", "from", s.Name, "err", err)
		if errors.Is(err, store.ErrNoSpace) {
			select { // there is no more room the next moment
			case <-time.After(h.cfg.Pulse):
			case <-ctx.Done():
			}
		}
		r, refused := errors.AsType[*refusal](err)
		if !refused || r.Code != reasonMore || s.Role == term.Leader {
			return time.Since(began) > h.cfg.Pulse || refused && (r.Code == reasonTerm || r.Code == reasonResigned)
		}
		// The leader is out of reach, so nobody takes over what only this node has: it is a
		// part of its own.
		apart = true
	}
	waking := h.waking()
	h.mu.Lock()
	waited, alone, gone := time.Since(h.since), h.aloneLocked(), h.free || time.Since(h.answered) > h.cfg.Lease
	silent := slices.ContainsFunc(asked, func(m Member) bool {
		return (waking || m.Name != h.last) && !slices.ContainsFunc(answers, func(s *status) bool { return s.Name == m.Name })
	})
	h.mu.Unlock()
	// One that is silent may be the only one that has what the last leader answered at the
	// end. The membership tells soon whether it is dead.
	if !gone && !h.ended(answers) || silent && (waking || alone < silentFor*h.cfg.Lease) {
		return false
	}
	// The oldest stands first, and the others in turn when it does not.
	self := h.self()
	var peers []term.Peer
	// One that still names the leader of before may not have heard that it is gone.
	votes := func(s *status) bool { return !s.Solo && (!apart || s.Leader == "" || s.Leader == h.cfg.Name) }
	for _, s := range answers {
		if votes(s) {
			peers = append(peers, term.Peer{Number: s.Number, Older: s.age().before(self.age())})
		}
	}
	older := slices.DeleteFunc(slices.Clone(peers), func(p term.Peer) bool { return !p.Older })
	if waited >= time.Duration(len(older))*2*h.cfg.Lease {
		peers = nil
	}
	if h.cfg.Store.Fit(h.cfg.Lease) != nil && waited < 4*h.cfg.Lease && slices.ContainsFunc(answers, func(s *status) bool { return s.Fit }) {
		return false // one whose disk takes writes stands
	}
	if me := (term.Member{Self: self.Number, Promised: h.cfg.Store.Promised(), LeaderGone: true}); !me.Begins(peers) {
		return false
	}
	voters := slices.DeleteFunc(slices.Clone(asked), func(m Member) bool {
		return !slices.ContainsFunc(answers, func(s *status) bool { return s.Name == m.Name && votes(s) })
	})
	if err := h.campaign(ctx, voters[:min(len(voters), mostVoters-1)]); err != nil {
		h.cfg.Log.Debug("this node does not lead", "err", err)
		return false
	}
	return true
}

// whomToFollow returns the leader, or one that follows it where this node does not
// reach it.
func (h *History) whomToFollow(answers []*status) *status {
	if leader := bestLeader(answers); leader != nil {
		return leader
	}
	for _, s := range answers {
		if s.Leader != "" && s.Leader != h.cfg.Name && s.Direct {
			return s
		}
	}
	return nil
}

// ended reports whether the leader that this node last followed says that it leads
// no longer.
func (h *History) ended(answers []*status) bool {
	promised := h.cfg.Store.Promised()
	for _, s := range answers {
		for _, m := range h.cfg.Members() {
			if m.Name == s.Name && m.Number == promised.Leader {
				return s.Role != term.Leader || s.Term.Compare(promised) < 0
			}
		}
	}
	return promised.Leader == h.self().Number
}

// aloneLocked returns for how long this node has followed nobody, promised nothing and
// heard of no leader.
func (h *History) aloneLocked() time.Duration {
	return min(time.Since(h.since), time.Since(h.answered), time.Since(h.led))
}
