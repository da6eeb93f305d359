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

// maxUnmerged is how many of this side's changes the other side's leader may still lack when this
// leader resigns. Writes block until it has them. The limit doubles with each [Config.Lease] of
// waiting, so that a side with many writes also joins eventually.
const maxUnmerged = 500

// silentLeases is how many leases to wait for a silent member that the membership protocol has not
// declared dead. Until then, a candidate does not campaign without it and a leader does not
// continue alone. Heavily overloaded machines need up to two leases.
const silentLeases = 4

// step takes the next action for this node's role. It returns false if there was nothing to do.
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

// stepSolo joins an existing shared history, or starts one once all members support it.
func (h *History) stepSolo(ctx context.Context) bool {
	others, older := h.others()
	h.mu.Lock()
	h.merging = older
	h.mu.Unlock()
	every := h.cfg.Heartbeat
	if older {
		every = h.cfg.Lease
	}
	if len(others) > 0 && !h.pollDue(every) {
		return false
	}
	answers := h.askAll(ctx, others[:min(len(others), maxQueried)], msgStatus, emptyBody{})
	if len(answers) < min(len(others), maxQueried) {
		return false // a silent member may be the leader
	}
	if leader := bestLeader(answers); leader != nil {
		return h.joinSide(ctx, leader)
	}
	if older {
		return false
	}
	self := h.self()
	if len(others) > 0 && (others[0].age().before(self.age())) {
		return false // the oldest member starts the history
	}
	if err := h.campaign(ctx, nil); err != nil {
		h.cfg.Log.Warn("failed to start the shared history", "err", err)
		return false
	}
	return true
}

// pollDue returns true at most once per interval, to limit queries to other members.
func (h *History) pollDue(every time.Duration) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if time.Since(h.lastPoll) < every {
		return false
	}
	h.lastPoll = time.Now()
	return true
}

// bestLeader returns the leader to follow among the members that report being leader, or nil.
func bestLeader(answers []*status) *status {
	var best *status
	for _, s := range answers {
		if s.Role == term.Leader && !s.Solo && (best == nil || yields(best, s)) {
			best = s
		}
	}
	return best
}

// yields reports whether leader a should follow leader b. If one's term has replaced the other's,
// the newer term wins. Otherwise the leader that has run longer wins.
func yields(a, b *status) bool {
	switch {
	case term.TookOver(b.At.Terms, a.At.Terms):
		return true
	case term.TookOver(a.At.Terms, b.At.Terms):
		return false
	}
	return b.age().before(a.age())
}

// stepLeader keeps the term's members in line with the reachable members, and looks for other sides
// of a partition.
func (h *History) stepLeader(ctx context.Context) bool {
	others, _ := h.others()
	if h.resignIfDiskFails(ctx, others) {
		return true
	}
	voters, silent := h.nextVoters(others)
	if len(silent) > 0 {
		// This node may have been the unreachable one, and the others may have a new leader.
		answers := h.askAll(ctx, silent, msgStatus, emptyBody{})
		if leader := h.otherLeader(answers); leader != nil && h.joinSide(ctx, leader) {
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
		if len(voters) == 0 && (waits || h.justResumed()) {
			return false // writes confirmed alone would have no second copy
		}
	}
	slices.SortFunc(voters, func(a, b Member) int { return a.age().compare(b.age()) })
	voters = voters[:min(len(voters), maxVoters-1)]
	if h.needsNewTerm(voters) {
		if err := h.campaign(ctx, voters); err != nil {
			h.cfg.Log.Debug("failed to change the members of the term", "err", err)
			return false
		}
		return true
	}
	return h.findOtherSides(ctx, others)
}

// resignIfDiskFails gives up leadership if this node's disk blocks all writes and another member's
// disk works.
func (h *History) resignIfDiskFails(ctx context.Context, others []Member) bool {
	why := h.cfg.Store.CheckCanLead(h.cfg.Lease)
	if why == nil || !h.pollDue(h.cfg.Lease) {
		return false
	}
	h.mu.Lock()
	members := slices.DeleteFunc(slices.Clone(others), func(m Member) bool { return !h.members[m.Name] })
	h.mu.Unlock()
	if !slices.ContainsFunc(h.askAll(ctx, members, msgStatus, emptyBody{}), func(s *status) bool { return s.Fit }) {
		return false
	}
	h.cfg.Log.Warn("this node resigns as leader of the cluster's history", "err", why)
	h.cfg.CountAsYoungest()
	h.stepDown(ctx, h.cfg.Lease)
	return true
}

// nextVoters returns the voters for the next term. It also returns the members of this term that
// are silent although the membership protocol reports them alive.
func (h *History) nextVoters(others []Member) (voters, silent []Member) {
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
		case heard && !f.stuck(silentLeases*h.cfg.Lease) && (h.members[m.Name] || f.ready && f.open):
			voters = append(voters, m)
		}
	}
	return voters, silent
}

// stuck reports whether to stop waiting for a member.
func (h *History) stuck(m Member) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	f := h.followers[m.Name]
	return f == nil || f.stuck(silentLeases*h.cfg.Lease)
}

// needsNewTerm reports whether this leader should start a new term with the voters.
func (h *History) needsNewTerm(voters []Member) bool {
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

// findOtherSides looks for leaders of other sides, and joins one if it has priority.
func (h *History) findOtherSides(ctx context.Context, others []Member) bool {
	var apart []Member
	h.mu.Lock()
	for _, m := range others {
		if f := h.followers[m.Name]; f == nil || !f.open {
			apart = append(apart, m)
		}
	}
	h.mu.Unlock()
	if len(apart) > 0 && !h.pollDue(h.cfg.Heartbeat) {
		return false
	}
	leader := h.otherLeader(h.askAll(ctx, apart[:min(len(apart), maxQueried)], msgStatus, emptyBody{}))
	if leader == nil {
		h.yield(false)
		return false
	}
	return h.joinSide(ctx, leader)
}

// otherLeader returns the leader among the answers that this leader should follow, or nil.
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

// yield records whether this node is about to join another side. If so, it stops merging changes.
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

// joinSide steps down so that this node can follow another side's leader. It does so only when that
// leader has nearly all of this node's changes.
func (h *History) joinSide(ctx context.Context, leader *status) bool {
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
	if missing > maxUnmerged<<patience {
		return false
	}
	h.cfg.Log.Info("this side of the partition joins the other side", "leader", leader.Name, "missing there", missing)
	wait := h.cfg.Lease
	if term.TookOver(leader.At.Terms, h.cfg.Store.Position().Terms) {
		wait = 0 // nobody will confirm the pending writes
	}
	h.stepDown(ctx, wait)
	return true
}

// stepFollower finds a leader to follow, or campaigns.
func (h *History) stepFollower(ctx context.Context) bool {
	others, _ := h.others()
	asked := others[:min(len(others), maxQueried)]
	answers := h.askAll(ctx, asked, msgStatus, emptyBody{})
	apart := false
	if s := h.whomToFollow(answers); s != nil {
		began := time.Now()
		h.mu.Lock()
		h.leaderReported = began
		h.mu.Unlock()
		err := h.copyFrom(ctx, s.Name, 0)
		h.cfg.Log.Debug("replication stopped", "from", s.Name, "err", err)
		if errors.Is(err, store.ErrNoSpace) {
			select { // the disk will still be full on an immediate retry
			case <-time.After(h.cfg.Heartbeat):
			case <-ctx.Done():
			}
		}
		r, refused := errors.AsType[*refusal](err)
		if !refused || r.Code != reasonFollowerAhead || s.Role == term.Leader {
			return time.Since(began) > h.cfg.Heartbeat || refused && (r.Code == reasonTerm || r.Code == reasonResigned)
		}
		// The leader is unreachable, so nobody will merge the changes that only this node has. This
		// node forms a separate side.
		apart = true
	}
	justResumed := h.justResumed()
	h.mu.Lock()
	waited, alone, gone := time.Since(h.since), h.leaderlessLocked(), h.leaderResigned || time.Since(h.answered) > h.cfg.Lease
	silent := slices.ContainsFunc(asked, func(m Member) bool {
		return (justResumed || m.Name != h.lastLeader) && !slices.ContainsFunc(answers, func(s *status) bool { return s.Name == m.Name })
	})
	h.mu.Unlock()
	// A silent member may have the only copy of the last writes that the previous leader confirmed.
	// Wait: the membership protocol will soon report whether it is dead.
	if !gone && !h.leaderSteppedDown(answers) || silent && (justResumed || alone < silentLeases*h.cfg.Lease) {
		return false
	}
	// The oldest member campaigns first. If it does not, the others follow in order of age.
	self := h.self()
	var peers []term.Peer
	// A member that still names the previous leader may not know yet that it is gone.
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
	if h.cfg.Store.CheckCanLead(h.cfg.Lease) != nil && waited < 4*h.cfg.Lease && slices.ContainsFunc(answers, func(s *status) bool { return s.Fit }) {
		return false // let a member with a working disk campaign
	}
	if me := (term.Member{Self: self.Number, Promised: h.cfg.Store.Promised(), LeaderGone: true}); !me.Begins(peers) {
		return false
	}
	voters := slices.DeleteFunc(slices.Clone(asked), func(m Member) bool {
		return !slices.ContainsFunc(answers, func(s *status) bool { return s.Name == m.Name && votes(s) })
	})
	if err := h.campaign(ctx, voters[:min(len(voters), maxVoters-1)]); err != nil {
		h.cfg.Log.Debug("campaign failed", "err", err)
		return false
	}
	return true
}

// whomToFollow returns the leader or, if this node cannot reach it, one of its direct followers.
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

// leaderSteppedDown reports whether this node's last leader reports that it no longer leads.
func (h *History) leaderSteppedDown(answers []*status) bool {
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

// leaderlessLocked returns how long this node has followed nobody, promised nothing and learned of
// no leader.
func (h *History) leaderlessLocked() time.Duration {
	return min(time.Since(h.since), time.Since(h.answered), time.Since(h.leaderReported))
}
