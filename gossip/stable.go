package gossip

import (
	"context"
	"sync"
	"time"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/store"
)

const stableEvery = time.Second

// stability holds the stable version vector: the changes that every member has. It only grows and
// is valid on every node, so members share it.
type stability struct {
	mu     sync.Mutex
	vector crdt.Vector // never changed in place
}

func (s *stability) get() crdt.Vector {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.vector
}

// learn adds v to the stable changes.
func (s *stability) learn(v crdt.Vector) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(v) == 0 || s.vector.Includes(v) {
		return
	}
	next := s.vector.Clone()
	next.Join(v)
	s.vector = next
}

// keepStable periodically tells the store which changes are stable, and announces a new origin to
// the members.
func (a *Agent) keepStable(ctx context.Context) error {
	tick := time.NewTicker(stableEvery)
	defer tick.Stop()
	var reported crdt.Vector
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
		a.announceOrigin(ctx)
		members, known := a.everyMember(ctx)
		a.cfg.Store.SetAway(away(members, known, time.Now()))
		if known {
			a.stability.learn(a.commonVector(ctx, members))
		}
		if stable := a.stability.get(); !reported.Includes(stable) {
			a.cfg.Store.SetStable(stable)
			reported = stable
		}
	}
}

// longAwayAfter is how long a member that seems dead may still receive changes through other members.
const longAwayAfter = 10 * time.Minute

// away reports whether any of the other members is away. known is true if the list is complete.
func away(members []Member, known bool, now time.Time) store.Away {
	if !known {
		return store.JustAway
	}
	out := store.NobodyAway
	for _, m := range members {
		switch {
		case m.Since.IsZero() || now.Sub(m.Since) < longAwayAfter: // it may have just come back, too
			return store.JustAway
		case !m.Live():
			out = store.LongAway
		}
	}
	return out
}

// commonVector returns the changes that all members have, or nil if a member's version vector is unknown.
// In a large cluster only the leader computes it. It asks the members that it does not tail, a few
// at a time.
func (a *Agent) commonVector(ctx context.Context, members []Member) crdt.Vector {
	a.mu.Lock()
	leads, sparse := a.leader == a.cfg.Name, a.sparse
	a.mu.Unlock()
	if sparse && !leads {
		return nil
	}
	out := a.cfg.Store.Vector().Clone()
	asked := 0
	for _, m := range members {
		l := a.link(m.Name)
		has := l.knownVector()
		if leads && m.Live() && asked < askAtOnce && !l.streams() {
			asked++
			if w, err := a.ask(ctx, m); err == nil {
				has = w.Vector
			}
		}
		if len(has) == 0 {
			return nil
		}
		lowest(out, has)
	}
	return out
}

// everyMember returns the other members that have not left. It reads the member records directly,
// because a new or still empty node has never seen the members that are down. It returns false
// while this node's own record is missing, since other records may then be missing too.
func (a *Agent) everyMember(ctx context.Context) ([]Member, bool) {
	memberRecords, err := readMemberRecords(ctx, a.cfg.Store)
	if _, ok := memberRecords[a.cfg.Name]; err != nil || !ok {
		return nil, false
	}
	delete(memberRecords, a.cfg.Name)
	var all []Member
	for _, m := range a.Members() {
		_, registered := memberRecords[m.Name]
		delete(memberRecords, m.Name)
		if !m.Self && (registered || m.State != StateLeft) {
			all = append(all, m)
		}
	}
	for name := range memberRecords {
		all = append(all, Member{Name: name, State: StateDead})
	}
	return all, true
}

// lowest reduces v to the changes that w also includes.
func lowest(v, w crdt.Vector) {
	for o, seq := range v {
		switch held := w[o]; {
		case held == 0:
			delete(v, o)
		case held < seq:
			v[o] = held
		}
	}
}
