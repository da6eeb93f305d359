package primary

import (
	"cmp"
	"slices"
	"time"
)

// Ballot numbers an attempt to form a component.
type Ballot struct {
	Number uint64 `json:"number"`
	Leader string `json:"leader"` // the leader's ID
}

// Compare orders ballots by number, then by leader.
func (t Ballot) Compare(other Ballot) int {
	return cmp.Or(cmp.Compare(t.Number, other.Number), cmp.Compare(t.Leader, other.Leader))
}

// Member is a node of the cluster.
type Member struct {
	Name string `json:"name"`
	// ID identifies the data directory. A machine that joins again gets a new ID.
	ID string `json:"id"`
	// StopsWithin is the longest time from the start of a lease until the member's pods have
	// stopped.
	StopsWithin time.Duration `json:"stopsWithinNs,omitempty"`
}

// Component is a set of members. At most one of its tie-breakers is set.
type Component struct {
	Members []Member `json:"members"`           // sorted by name
	Decider string   `json:"decider,omitempty"` // ID of the member whose half wins a tie
	Witness string   `json:"witness,omitempty"` // ID of the witness that decides a tie
}

func (c Component) equal(other Component) bool {
	return c.Decider == other.Decider && c.Witness == other.Witness && slices.Equal(c.Members, other.Members)
}

// Parked is a member outside the component that keeps its identities. If its daemon was stopped on
// purpose, it needs no lease, and keeps them until it returns or is removed. If it is stalled, it
// keeps them for as long as the leader renews its fence.
type Parked struct {
	Member
	Identities []string `json:"identities"`
	Stalled    []uint32 `json:"stalled,omitempty"` // instead of Identities: see [Digest]
}

// Record is what members and the witness keep on disk. A record is never changed in place.
type Record struct {
	Ballot Ballot `json:"term"`
	Formed bool   `json:"formed,omitempty"`
	// Components are the last one known to have formed and all later attempts, the newest last.
	Components []Component `json:"components,omitempty"`
	// Absent members are outside the newest component and may still have a lease.
	Absent []Member `json:"absent,omitempty"`
	Parked []Parked `json:"parked,omitempty"`
	Pinned []Pinned `json:"pinned,omitempty"`
}

// Newer reports whether r replaces other.
func (r Record) Newer(other Record) bool {
	return r.Ballot.Compare(other.Ballot) > 0 || r.Ballot == other.Ballot && r.Formed && !other.Formed
}

// Newest returns the component of the record's own ballot.
func (r Record) Newest() Component {
	if len(r.Components) == 0 {
		return Component{}
	}
	return r.Components[len(r.Components)-1]
}

// Form returns the record after its newest component has formed.
func (r Record) Form() Record {
	r.Formed, r.Components = true, []Component{r.Newest()}
	return r
}

// Fenced reports whether, according to the record, a member can be running only pinned identities.
func (r Record) Fenced(id string) bool {
	return !includes(r.Newest().Members, id) && !includes(r.Absent, id) && !r.isParked(id)
}

func (r Record) isParked(id string) bool {
	return slices.ContainsFunc(r.Parked, func(p Parked) bool { return p.ID == id })
}

// Stalled returns the members whose fences the leader renews.
func (r Record) Stalled() (members []Member) {
	for _, p := range r.Parked {
		if len(p.Stalled) > 0 {
			members = append(members, p.Member)
		}
	}
	return members
}

func (r Record) heldByStalled(id string) []uint32 {
	for _, p := range r.Parked {
		if p.ID == id && len(p.Stalled) > 0 {
			return p.Stalled
		}
	}
	return nil
}

// isAlone reports whether a member is the whole component. No other can form without it.
func (r Record) isAlone(id string) bool {
	members := r.Newest().Members
	return r.Formed && len(members) == 1 && members[0].ID == id
}

// NeedsNoLease reports whether no other component can form without a member: it is alone, or it
// decides the tie between two. The next attempt parks it until it has armed its fence again.
func (r Record) NeedsNoLease(id string) bool {
	c := r.Newest()
	return r.isAlone(id) || r.Formed && len(c.Members) == 2 && c.Decider == id
}

func includes(members []Member, id string) bool {
	return slices.ContainsFunc(members, func(m Member) bool { return m.ID == id })
}

// without returns the members that are not among others.
func without(members, others []Member) []Member {
	return slices.DeleteFunc(slices.Clone(members), func(m Member) bool { return includes(others, m.ID) })
}

func names(members []Member) []string {
	var out []string
	for _, m := range members {
		out = append(out, m.Name)
	}
	return out
}
