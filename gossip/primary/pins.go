package primary

import "slices"

// Pin reserves an identity for a pod that no other node can replace. The pod needs no lease.
type Pin struct {
	Identity string `json:"identity"`
	UID      string `json:"uid"` // of the pod
	// Claims names the volumes that tie the pod to its node. Only the [Fence] reads it.
	Claims string `json:"claims"`
}

// Pinned lists the pins of a member. They last until the member drops them or is removed, and do
// not keep it from counting as fenced.
type Pinned struct {
	Member
	Pins []Pin `json:"pins"`
}

func (r Record) pinsOf(id string) []Pin {
	if i := slices.IndexFunc(r.Pinned, func(p Pinned) bool { return p.ID == id }); i >= 0 {
		return r.Pinned[i].Pins
	}
	return nil
}

// nextPins returns the pins that the present members report, and the recorded ones of the others.
func (r Record) nextPins(reports []Report, registered []Member) (next []Pinned) {
	present := membersOf(reports)
	for _, p := range r.Pinned {
		if includes(registered, p.ID) && !includes(present, p.ID) {
			next = append(next, p)
		}
	}
	for _, m := range reports {
		if len(m.Pins) > 0 {
			next = append(next, Pinned{Member: m.Member, Pins: m.Pins})
		}
	}
	return next
}

// pinsAgainst returns the pins that keep a member from starting an identity.
func pinsAgainst(pinned []Pinned, identity string, givenUp []string) (found []Pinned) {
	for _, p := range pinned {
		for _, pin := range p.Pins {
			if pin.Identity == identity && !slices.Contains(givenUp, pin.UID) {
				found = append(found, Pinned{Member: p.Member, Pins: []Pin{pin}})
			}
		}
	}
	return found
}

// Pins returns the pins on an identity in this node's record.
func (a *Agent) Pins(identity string) []Pinned {
	a.mu.Lock()
	defer a.mu.Unlock()
	return pinsAgainst(a.state.Record.Pinned, identity, nil)
}
