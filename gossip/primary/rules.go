package primary

import (
	"errors"
	"fmt"
	"slices"
	"strings"
)

// Report is what a member tells the leader about its pods.
type Report struct {
	Member
	Held     []string `json:"held,omitempty"`   // identities that may be running on it
	Wanted   []string `json:"wanted,omitempty"` // identities that wait to start there
	Disarmed bool     `json:"disarmed,omitempty"`
	// Leaving is set if the member votes but is to be left out of the next component.
	Leaving bool `json:"leaving,omitempty"`
	// Pins are those that the record should have. They include all that the member relies on.
	Pins []Pin `json:"pins,omitempty"`
	// GivenUp has the UIDs of pins on wanted identities that no longer count, because a claim of
	// theirs was deleted.
	GivenUp []string `json:"givenUp,omitempty"`
}

// Parks reports whether the member's pods may outlast its lease.
func (r Report) Parks() bool { return (r.Disarmed || r.Leaving) && len(r.Held) > 0 }

func membersOf(reports []Report) []Member {
	var out []Member
	for _, r := range reports {
		out = append(out, r.Member)
	}
	return out
}

// Vote decides whether the present members may form the next component. It returns the ID of the
// witness that has to agree, if any, or an error with the reason why they may not.
//
// If all registered members are present, they always may. This forms the first component, and the
// first one after all missing members were removed. Removing only some of them does not help,
// because the rest may have formed a component with their votes earlier.
func (r Record) Vote(present, registered []Member) (witness string, err error) {
	if len(without(registered, present)) == 0 {
		return "", nil
	}
	if len(r.Components) == 0 {
		return "", errors.New("all members have to meet once")
	}
	for _, c := range r.Components {
		votes := len(c.Members) - len(without(c.Members, present))
		together := strings.Join(names(c.Members), ", ")
		switch {
		case 2*votes > len(c.Members):
		case 2*votes < len(c.Members):
			return "", fmt.Errorf("this side has %d of the %d members that were last primary (%s)", votes, len(c.Members), together)
		case includes(present, c.Decider):
		case c.Witness != "" && (witness == "" || witness == c.Witness):
			witness = c.Witness
		default:
			return "", fmt.Errorf("this side has half of the members that were last primary (%s), without a tie-breaker", together)
		}
	}
	return witness, nil
}

// MustRevoke reports whether a returning member has pods that may have been replaced. That is so if
// it was fenced, or if it was stalled and holds more than the record lists. Only a virtual machine
// that was paused together with its clock can take an identity after it was listed.
func (r Record) MustRevoke(m Report) bool {
	listed := r.heldByStalled(m.ID)
	unlisted := func(identity string) bool { return !slices.Contains(listed, Digest(identity)) }
	return !m.Disarmed && (r.Fenced(m.ID) || len(listed) > 0) && slices.ContainsFunc(m.Held, unlisted)
}

// Staying returns the members of the next component. If all are leaving, those of the newest
// component stay, since the others may be gone at any moment.
func (r Record) Staying(reports []Report) []Member {
	staying := slices.DeleteFunc(slices.Clone(reports), func(m Report) bool { return m.Leaving })
	if len(staying) == 0 {
		staying = slices.DeleteFunc(slices.Clone(reports), func(m Report) bool { return !includes(r.Newest().Members, m.ID) })
	}
	if len(staying) == 0 {
		staying = reports
	}
	return membersOf(staying)
}

// Attempt returns the record that proposes a component. It calls fateOf for each lost member that may
// still have a lease.
func (r Record) Attempt(ballot Ballot, c Component, reports []Report, registered []Member, fateOf func(Member) Fate) Record {
	present := membersOf(reports)
	next := Record{
		Ballot:     ballot,
		Components: append(slices.DeleteFunc(slices.Clone(r.Components), c.equal), c),
		Parked: slices.DeleteFunc(slices.Clone(r.Parked), func(p Parked) bool {
			return includes(present, p.ID) || !includes(registered, p.ID) || len(p.Stalled) > 0
		}),
		Pinned: r.nextPins(reports, registered),
	}
	for _, m := range without(slices.Concat(r.Absent, r.Stalled(), r.Newest().Members), present) {
		switch fate := fateOf(m); {
		case fate.Stopped:
		case len(fate.Holds) > 0:
			next.Parked = append(next.Parked, Parked{Member: m, Stalled: fate.Holds})
		default:
			next.Absent = append(next.Absent, m)
		}
	}
	for _, m := range reports {
		if m.Parks() {
			next.Parked = append(next.Parked, Parked{Member: m.Member, Identities: m.Held})
		}
	}
	return next
}

// Grants returns the identities that members may start, by member ID. The reports are the
// answers of all members to one request.
func (r Record) Grants(reports []Report) map[string][]string {
	if len(r.Absent) > 0 || !slices.ContainsFunc(reports, func(m Report) bool { return len(m.Wanted) > 0 }) {
		return nil
	}
	present, taken := membersOf(reports), map[string]bool{}
	take := func(identities []string) {
		for _, identity := range identities {
			taken[identity] = true
		}
	}
	var stalled []uint32
	for _, p := range r.Parked {
		if !includes(present, p.ID) {
			take(p.Identities)
			stalled = append(stalled, p.Stalled...)
		}
	}
	for _, m := range reports {
		take(m.Held)
	}
	pinned := slices.DeleteFunc(slices.Clone(r.Pinned), func(p Pinned) bool { return includes(present, p.ID) })
	for _, m := range reports {
		pinned = append(pinned, Pinned{Member: m.Member, Pins: m.Pins})
	}
	grants := map[string][]string{}
	for _, m := range reports {
		for _, identity := range m.Wanted {
			free := !taken[identity] && !slices.Contains(stalled, Digest(identity)) && len(pinsAgainst(pinned, identity, m.GivenUp)) == 0
			if free && !m.Leaving && includes(r.Newest().Members, m.ID) {
				grants[m.ID], taken[identity] = append(grants[m.ID], identity), true
			}
		}
	}
	return grants
}
