package term

import (
	"slices"

	"github.com/mootkube/moot/gossip/crdt"
)

// Role is a member's role in the newest term that it has promised to follow.
type Role int

// The roles of a member.
const (
	Follower Role = iota
	Candidate
	Leader
)

// String returns the role as one word.
func (r Role) String() string { return [...]string{"follower", "candidate", "leader"}[r] }

// Member is the state of this node that the rules depend on.
type Member struct {
	Self     crdt.NodeNumber
	Promised ID // newest term that it has promised to follow, possibly its own; stored on disk
	Role     Role
	// Members lists the members of a leader's term, or the members that have promised to follow a
	// candidate. It includes this node.
	Members []crdt.NodeNumber
	// LeaderGone is set on a follower if the leader of Promised has resigned, or has been silent
	// for longer than its lease can last.
	LeaderGone bool
}

// Peer is another member that this node reaches, directly or through others.
type Peer struct {
	Number   crdt.NodeNumber
	Older    bool // it has run longer than this node
	Promised ID   // newest term that it is known to have promised to follow
}

// Begins reports whether this node should campaign for a new term. alive lists the other members
// that it can reach.
//
// The oldest member leads. A leader starts a new term whenever the reachable members differ from
// those of its term. A leader or candidate also starts one if a member follows a later term.
func (m *Member) Begins(alive []Peer) bool {
	refused := slices.ContainsFunc(alive, func(p Peer) bool { return p.Promised.Compare(m.Promised) > 0 })
	switch m.Role {
	case Leader:
		return refused || !m.hasExactly(alive)
	case Candidate:
		return refused
	}
	if slices.ContainsFunc(alive, func(p Peer) bool { return p.Older }) {
		return false
	}
	return m.Promised.IsZero() || m.Promised.Leader == m.Self || m.LeaderGone
}

// hasExactly reports whether the members of the term are exactly this node and alive.
func (m *Member) hasExactly(alive []Peer) bool {
	return len(alive)+1 == len(m.Members) && !slices.ContainsFunc(alive, func(p Peer) bool { return !slices.Contains(m.Members, p.Number) })
}

// Next returns the term for this node's campaign, which is later than all terms it knows.
func (m *Member) Next(alive []Peer) ID {
	newest := m.Promised
	for _, p := range alive {
		if p.Promised.Compare(newest) > 0 {
			newest = p.Promised
		}
	}
	return newest.After(m.Self)
}

// Promises reports whether this node may promise not to follow any term before id. older means that
// the candidate has run longer than this node.
//
// A member refuses while its leader is alive. A repeated request for the same term gets the same
// answer.
func (m *Member) Promises(id ID, older bool) bool {
	switch {
	case id.Compare(m.Promised) <= 0:
		return id == m.Promised
	case m.Promised.IsZero(), m.Promised.Leader == id.Leader:
		return true
	case m.Promised.Leader == m.Self:
		return m.Role == Follower || m.Role == Candidate && older // the younger candidate yields
	}
	return m.LeaderGone
}

// Opens reports whether a candidate may open its term: every member that it can reach has promised
// to follow it.
func (m *Member) Opens(alive []Peer) bool { return m.Role == Candidate && m.hasExactly(alive) }
