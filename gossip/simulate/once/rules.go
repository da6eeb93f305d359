package once

import (
	"fmt"
	"math"
	"slices"

	"github.com/mootkube/moot/gossip/primary"
)

// model translates between compact states and the rules of package primary.
type model struct {
	Config
	contents []primary.Record // without Ballot and Formed
	indexes  map[string]uint16

	vote      func(election) verdict
	attempt   func(proposal) uint16
	form      func(uint16) uint16
	grants    func(grantRequest) bool
	leaseless func(holder) bool
}

func newModel(cfg Config) *model {
	m := &model{Config: cfg, indexes: map[string]uint16{}}
	m.index(primary.Record{})
	m.vote, m.attempt, m.grants = cached(m.decideVote), cached(m.decideAttempt), cached(m.decideGrant)
	m.form = cached(func(content uint16) uint16 { return m.index(m.contents[content].Form()) })
	m.leaseless = cached(m.decideLeaseless)
	return m
}

func cached[K comparable, V any](compute func(K) V) func(K) V {
	results := map[K]V{}
	return func(key K) V {
		result, ok := results[key]
		if !ok {
			result = compute(key)
			results[key] = result
		}
		return result
	}
}

func (m *model) follows(rule Rule) bool { return m.Without != rule }

func (m *model) index(r primary.Record) uint16 {
	key := fmt.Sprint(r.Components, r.Absent, r.Parked, r.Pinned)
	if _, ok := m.indexes[key]; !ok {
		if len(m.contents) > math.MaxUint16 {
			panic("too many different records")
		}
		m.indexes[key], m.contents = uint16(len(m.contents)), append(m.contents, r)
	}
	return m.indexes[key]
}

func newest(a, b record) record {
	expand := func(r record) primary.Record {
		return primary.Record{Ballot: primary.Ballot{Number: uint64(r.ballot)}, Formed: r.formed}
	}
	if expand(b).Newer(expand(a)) {
		return b
	}
	return a
}

func (d disks) member(i int) primary.Member {
	return primary.Member{Name: fmt.Sprint(i), ID: fmt.Sprintf("%d.%d", i, d.nodes[i])}
}

func nodeOf(member primary.Member) int { return int(member.Name[0] - '0') }

func (d disks) members(nodes set) (members []primary.Member) {
	for i := range nodes.all() {
		members = append(members, d.member(i))
	}
	return members
}

func (d disks) witnessID() string { return fmt.Sprint("witness", d.witness) }

func (m *model) absent(r record) (nodes set) {
	for _, member := range m.contents[r.content].Absent {
		nodes |= only(nodeOf(member))
	}
	return nodes
}

func (m *model) stalled(r record) (nodes set) {
	for _, member := range m.contents[r.content].Stalled() {
		nodes |= only(nodeOf(member))
	}
	return nodes
}

// answers are the reports of the members that are present.
type answers struct{ present, holding, wanting, disarmed, leaving, pinning set }

func (a answers) reports(d disks) (reports []primary.Report) {
	for i := range a.present.all() {
		r := primary.Report{Member: d.member(i), Disarmed: a.disarmed.has(i), Leaving: a.leaving.has(i)}
		if a.holding.has(i) {
			r.Held = []string{"db"}
		}
		if a.pinning.has(i) {
			r.Pins = []primary.Pin{{Identity: "db"}}
		}
		if a.wanting.has(i) {
			r.Wanted = []string{"db"}
		}
		reports = append(reports, r)
	}
	return reports
}

type election struct {
	base                uint16
	disks               disks
	present, registered set
}

type verdict struct {
	won, tie bool // in a tie, the witness has to agree
	fenced   set  // they are revoked if they hold the identity
}

func (m *model) decideVote(b election) verdict {
	base, registered := m.contents[b.base], b.disks.members(b.registered)
	var v verdict
	for i := range b.present.all() {
		holder := primary.Report{Member: b.disks.member(i), Held: []string{"db"}}
		if base.MustRevoke(holder) && (base.Fenced(holder.ID) || m.follows(RevokeUnlisted)) {
			v.fenced |= only(i)
		}
	}
	if !m.follows(AllMayForm) {
		registered = append(registered, primary.Member{ID: "missing"})
	}
	if !m.follows(RemovedCount) {
		base.Components = slices.Clone(base.Components)
		for i, c := range base.Components {
			base.Components[i].Members = slices.DeleteFunc(slices.Clone(c.Members), func(member primary.Member) bool {
				return !slices.Contains(registered, member)
			})
		}
	}
	witness, err := base.Vote(b.disks.members(b.present), registered)
	v.tie = witness != ""
	v.won = err == nil && (!v.tie || witness == b.disks.witnessID()) || !m.follows(Majority)
	return v
}

type proposal struct {
	answers
	base                  uint16
	disks                 disks
	registered, expired   set
	listed, listedHolding set // lost nodes whose fences have answered, and those of them with the identity
	leader                int
}

func (m *model) decideAttempt(p proposal) uint16 {
	base := m.contents[p.base]
	c := primary.Component{Members: base.Staying(p.reports(p.disks))}
	if !m.follows(ShrinkFirst) {
		c.Members = p.disks.members(p.present)
	}
	switch leader := p.disks.member(p.leader); {
	case m.TieBreaker == primary.TieNone:
	case m.TieBreaker == primary.TieWitness:
		c.Witness = p.disks.witnessID()
	case slices.Contains(c.Members, leader):
		c.Decider = leader.ID
	default:
		c.Decider = c.Members[0].ID
	}
	if !m.follows(KeepPins) {
		base.Pinned = nil
	}
	if !m.follows(ParkLeaving) {
		p.leaving = 0
	}
	if !m.follows(ParkDisarmed) {
		p.disarmed = 0
	}
	next := base.Attempt(primary.Ballot{}, c, p.reports(p.disks), p.disks.members(p.registered), func(member primary.Member) primary.Fate {
		i := nodeOf(member)
		fate := primary.Fate{Stopped: p.expired.has(i) || member != p.disks.member(i) || !m.follows(AwaitAbsent) || m.Detail == VotesOnly}
		switch known := slices.IndexFunc(base.Parked, func(p primary.Parked) bool { return p.Member == member && len(p.Stalled) > 0 }); {
		case known >= 0:
			fate.Holds = base.Parked[known].Stalled
		case p.listedHolding.has(i) && m.follows(ListStalled):
			fate.Holds = []uint32{primary.Digest("other"), primary.Digest("db")}
		case p.listed.has(i):
			fate.Holds = []uint32{primary.Digest("other")}
		}
		return fate
	})
	if !m.follows(KeepAttempts) {
		next = next.Form()
	}
	return m.index(next)
}

// grantRequest is one member's request to start the identity.
type grantRequest struct {
	answers
	content uint16
	disks   disks
}

func (m *model) decideGrant(c grantRequest) bool {
	if !m.follows(ReportHeld) {
		c.holding = 0
	}
	return m.Detail != VotesOnly && len(m.contents[c.content].Grants(c.reports(c.disks))) > 0
}

// holder is a member with a formed record.
type holder struct {
	content uint16
	disks   disks
	node    int
}

func (m *model) decideLeaseless(h holder) bool {
	r := m.contents[h.content].Form()
	return r.NeedsNoLease(h.disks.member(h.node).ID) && (m.follows(DisarmDecider) || len(r.Newest().Members) == 1)
}
