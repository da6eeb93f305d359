package history

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/store"
	"github.com/mootkube/moot/gossip/term"
)

// errBusy means that the previous promise is not on disk yet.
var errBusy = errors.New("another promise is being written to disk")

// promise answers a candidate. It fails while another promise is being written. The candidate then
// gets no answer, as if this node were down.
func (h *History) promise(ctx context.Context, m promise) (*status, error) {
	self := h.self()
	h.mu.Lock()
	if !h.promising.IsZero() {
		h.mu.Unlock()
		return nil, errBusy
	}
	me := term.Member{
		Self: self.Number, Promised: h.cfg.Store.Promised(), Role: h.role,
		LeaderGone: h.leaderResigned || time.Since(h.answered) > h.cfg.Lease+h.cfg.Lease/10,
	}
	ok := h.solo || me.Promises(m.ID, m.age().before(self.age()))
	if ok {
		h.promising = m.ID // blocks other promises until this one is on disk
	}
	h.mu.Unlock()
	if ok {
		err := h.cfg.Store.Promise(ctx, m.ID)
		if err != nil {
			h.cfg.Log.Debug("failed to store the promise for a term", "term", m.ID.String(), "err", err)
		}
		ok = err == nil
		h.mu.Lock()
		h.promising = term.ID{}
		h.answered, h.leaderResigned = time.Now(), false // a promise starts a lease, like an answered heartbeat
		h.mu.Unlock()
	}
	s := h.status()
	s.Refused = !ok
	return s, nil
}

// campaign tries to make this node the leader of a new term with the voters that promise to follow
// it.
func (h *History) campaign(ctx context.Context, voters []Member) error {
	self := h.self()
	h.mu.Lock()
	leads := h.role == term.Leader
	if !leads {
		h.role = term.Candidate
	}
	h.mu.Unlock()
	err := h.runElection(ctx, self, voters)
	h.mu.Lock()
	defer h.mu.Unlock()
	if err != nil && !leads && h.role == term.Candidate {
		h.role = term.Follower
	}
	return err
}

// errRefused means that a member follows a later term or a live leader.
var errRefused = errors.New("refused by a member")

func (h *History) runElection(ctx context.Context, self Member, voters []Member) error {
	h.mu.Lock()
	later := term.Peer{Promised: h.later}
	h.mu.Unlock()
	me := term.Member{Self: self.Number, Promised: h.cfg.Store.Promised(), Role: term.Candidate, Members: []crdt.NodeNumber{self.Number}}
	id := me.Next([]term.Peer{later})
	asked := time.Now()
	answers := h.askAll(ctx, voters, msgPromise, &promise{ID: id, Name: self.Name, StartTime: self.StartTime})
	peers := make([]term.Peer, 0, len(answers))
	for _, s := range answers {
		peers = append(peers, term.Peer{Number: s.Number, Promised: s.Promised})
		if !s.Refused {
			me.Members = append(me.Members, s.Number)
		}
	}
	if len(answers) < len(voters) && h.tooEarly(voters, answers) {
		return fmt.Errorf("%w: some members have not answered yet", errRefused) // a member with a hung disk is left out eventually
	}
	me.Promised = id
	if me.Begins(peers) {
		h.mu.Lock()
		h.later = me.Next(peers) // the next attempt uses a later term
		h.mu.Unlock()
		return errRefused
	}
	if !me.Opens(peers) {
		return errRefused
	}
	h.mu.Lock()
	other := h.role != term.Leader && (h.answered.After(asked) || !h.promising.IsZero())
	h.mu.Unlock()
	if other {
		return fmt.Errorf("%w: this node has promised to follow another meanwhile", errRefused)
	}
	if err := h.cfg.Store.Promise(ctx, id); err != nil {
		return err
	}
	if err := h.catchUp(ctx, answers); err != nil {
		return err
	}
	at := h.cfg.Store.Position()
	if last := at.Terms.Last(); last.Compare(id) > 0 { // from a history that catchUp adopted
		h.mu.Lock()
		h.later = last
		h.mu.Unlock()
		return errRefused
	}
	after := at.Revision
	members := h.eligibleMembers(answers)
	for _, s := range answers {
		after = max(after, s.At.Revision)
		if s.At.Memory || !at.Memory { // otherwise its readers have seen nothing since it started
			after = max(after, s.Shown)
		}
		fork, ok := term.Fork(at.Terms, at.Revision, s.At.Terms, s.At.Revision)
		if !ok || fork != s.At.Revision || !s.At.Memory {
			delete(members, s.Name) // it has to catch up first
		}
	}
	opened, err := h.cfg.Store.Lead(ctx, id, after)
	if err != nil {
		return err
	}
	h.setRole(func() {
		if h.detectPauseLocked(time.Now()); asked.Before(h.resumed) {
			asked = h.resumed.Add(-h.cfg.Lease) // they answered before this node was paused
		}
		h.role, h.solo, h.leaderResigned = term.Leader, false, false
		h.term, h.opened, h.leader, h.upstream, h.members = id, opened, self.Name, "", members
		for name, f := range h.followers {
			if !members[name] && !f.open {
				delete(h.followers, name)
			}
		}
		for name := range members {
			if f := h.followers[name]; f == nil {
				h.followers[name] = &follower{lease: asked, heard: time.Now(), ready: true, end: func(*refusal) {}}
			} else if asked.After(f.lease) {
				f.lease, f.heard = asked, time.Now()
			}
		}
		h.confirmLocked()
	})
	h.cfg.Log.Info("this node leads the cluster's history", "term", id.String(), "members", len(members)+1)
	return nil
}

// tooEarly reports whether to keep waiting for the voters that have not answered. A leader
// continues without some voters immediately, but waits before it continues alone.
func (h *History) tooEarly(voters []Member, answers []*status) bool {
	h.mu.Lock()
	leads, alone, waited := h.role == term.Leader, h.leaderlessLocked(), time.Since(h.since)
	h.mu.Unlock()
	if leads {
		return len(answers) == 0 && slices.ContainsFunc(voters, func(m Member) bool { return !h.stuck(m) })
	}
	return alone < silentLeases*h.cfg.Lease && waited < 2*silentLeases*h.cfg.Lease
}

// eligibleMembers returns the members that can be in the next term. A leader leaves out a member
// that promises but has not replicated from it for a long time.
func (h *History) eligibleMembers(answers []*status) map[string]bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	members := make(map[string]bool, len(answers))
	for _, s := range answers {
		if f := h.followers[s.Name]; h.role != term.Leader || f != nil && !f.stuck(silentLeases*h.cfg.Lease) {
			members[s.Name] = true
		}
	}
	return members
}

// catchUp copies entries from the member that is furthest ahead in the same history. The previous
// leader may have confirmed a write because that member had it.
func (h *History) catchUp(ctx context.Context, answers []*status) error {
	for range len(answers) {
		at := h.cfg.Store.Position()
		var best *status
		for _, s := range answers {
			if !continues(at, s.At) {
				continue
			}
			if best == nil || continues(best.At, s.At) {
				best = s
			}
		}
		if best == nil {
			return nil
		}
		err := h.copyFrom(ctx, best.Name, best.At.Revision)
		if !errors.Is(err, errReached) {
			return fmt.Errorf("catch up with %s: %w", best.Name, err)
		}
	}
	return nil
}

// continues reports whether the history at b extends the one at a. That is, b has all of a, or
// lacks only entries that a leader wrote after its term had been replaced.
func continues(a, b store.Position) bool {
	if len(a.Terms) == 0 || len(b.Terms) == 0 {
		return false
	}
	fork, ok := term.Fork(a.Terms, a.Revision, b.Terms, b.Revision)
	if !ok {
		return false
	}
	if fork == a.Revision {
		return b.Revision > a.Revision || b.Memory && !a.Memory
	}
	return b.Revision > fork && term.TookOver(b.Terms, a.Terms)
}
