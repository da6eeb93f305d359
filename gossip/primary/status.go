package primary

import (
	"cmp"
	"slices"
	"strings"
)

// Status is this node's view of the primary component. It may be a few seconds old, so call
// [Agent.Confirm] before acting on it.
type Status struct {
	// Enforced is false while a member runs a version without this protocol.
	Enforced bool   `json:"enforced"`
	Primary  bool   `json:"primary"`
	Why      string `json:"why,omitempty"` // why Enforced or Primary is false

	Members    []string   `json:"members,omitempty"` // of the last component known to have formed
	TieBreaker TieBreaker `json:"tieBreaker,omitempty"`

	// On the primary side, the other members are listed by the pods that they may be running.
	Absent  []string `json:"absent,omitempty"`  // any, until their leases end
	Parked  []string `json:"parked,omitempty"`  // those that ran when their daemons were stopped
	Stalled []string `json:"stalled,omitempty"` // those that ran when their daemons stopped answering
	Fenced  []string `json:"fenced,omitempty"`  // only pinned ones

	Warnings []string `json:"warnings,omitempty"`
}

// Status returns this node's view.
func (a *Agent) Status() Status {
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.older) > 0 {
		return Status{Why: "upgrade or remove " + strings.Join(a.older, ", ")}
	}
	record := a.state.Record
	s := Status{Enforced: true, Primary: a.isPrimaryLocked(), Warnings: a.warningsLocked()}
	if len(record.Components) > 0 {
		s.Members, s.TieBreaker = names(record.Components[0].Members), record.Components[0].tieBreaker()
	}
	if !s.Primary {
		s.Why = a.whyLocked()
		return s
	}
	s.Absent = names(record.Absent)
	for _, m := range without(a.registered, record.Newest().Members) {
		switch {
		case includes(record.Stalled(), m.ID):
			s.Stalled = append(s.Stalled, m.Name)
		case record.isParked(m.ID):
			s.Parked = append(s.Parked, m.Name)
		case record.Formed && record.Fenced(m.ID):
			s.Fenced = append(s.Fenced, m.Name)
		}
	}
	return s
}

func (a *Agent) isPrimaryLocked() bool {
	return a.why == "" && a.confirmed > 0 && a.cfg.Clock()-a.confirmed < changeTimeout
}

func (a *Agent) whyLocked() string { return cmp.Or(a.why, "this node has no contact with a leader") }

func (a *Agent) warningsLocked() (warnings []string) {
	if a.warning != "" {
		warnings = append(warnings, a.warning)
	}
	if a.witnessErr != nil {
		warnings = append(warnings, a.witnessErr.Error())
	}
	name, isNode := strings.CutPrefix(string(a.cfg.TieBreaker), tieNodePrefix)
	if isNode && !slices.Contains(names(a.registered), name) {
		warnings = append(warnings, "the tie-breaker "+name+" is not a member, so the leader breaks ties")
	}
	return warnings
}
