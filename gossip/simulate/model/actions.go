package model

import "slices"

// action is an atomic step of node i. Messages are not modelled separately: an action that never
// happens stands for a lost message, and one that happens after others for a late message.
type action struct {
	name   string
	can    func(s *state, i, j int) bool
	do     func(s *state, i, j int)
	target target
	fault  Fault // 0 if the action is not a fault
}

// target says what the argument j of an action refers to.
type target uint8

const (
	nothing target = iota
	aNode
	aWrite
	aSet // of nodes
	aTerm
)

// model is the protocol with the faults of one check.
type model struct {
	Config

	decide   decisions
	protocol []action // steps that nodes take on their own, most urgent first
	others   []action // client requests, faults and repairs
}

func newModel(c Config) *model {
	m := &model{Config: c}
	m.decide = m
	m.protocol = []action{
		{name: "hears again from", can: m.canHear, do: m.hear, target: aNode},
		{name: "considers dead:", can: m.canDetect, do: m.detect, target: aNode},
		{name: "gets the promise of", can: m.canPromise, do: m.promise, target: aNode},
		{name: "replicates to", can: m.canReplicate, do: m.replicate, target: aNode},
		{name: "opens its term", can: m.canOpen, do: m.open, target: aSet},
		{name: "begins a term", can: m.canBegin, do: m.begin, target: aTerm},
	}
	m.others = []action{
		{name: "executes write", can: m.canWrite, do: m.write, target: aWrite},
		{name: "acknowledges write", can: m.canAcknowledge, do: m.acknowledge, target: aWrite},
		{name: "resumes", can: m.canResume, do: m.resume},
		{name: "restarts, as the youngest", can: m.canRestart, do: m.restart},
		{name: "is linked again to", can: m.canHeal, do: m.heal, target: aNode},
		{name: "loses the link to", can: m.canFailLink, do: m.failLink, target: aNode, fault: LinkFailure},
		{name: "loses the link to", can: m.canFailRedundantLink, do: m.failLink, target: aNode, fault: RedundantLinkFailure},
		{name: "is isolated", can: m.canIsolate, do: m.isolate, fault: Isolate},
		{name: "pauses", can: m.canPause, do: m.pause, fault: Pause},
		{name: "crashes", can: m.canCrash, do: m.crash, fault: Crash},
		{name: "gets no answer from", can: m.canPromise, do: m.promiseUnheard, target: aNode, fault: LostAnswer},
		{name: "steps down", can: m.canStepDown, do: m.stepDown, fault: Handover},
	}
	m.others = slices.DeleteFunc(m.others, func(a action) bool { return a.fault&^c.Faults != 0 })
	return m
}

// targets is how many values j of the action takes.
func (m *model) targets(a *action) int {
	return [...]int{nothing: 1, aNode: m.Nodes, aWrite: m.Writes, aSet: 1 << m.Nodes, aTerm: maxTerms}[a.target]
}

// step is one action that happened.
type step struct {
	action *action
	i, j   int
}

// next calls yield with each state that can follow s. The state is valid only during the call.
func (m *model) next(s *state, yield func(t *state, by step)) {
	var t state
	for _, actions := range [][]action{m.others, m.protocol} {
		for k := range actions {
			a := &actions[k]
			if a.fault != 0 && s.faults == 0 {
				continue
			}
			for i := range m.Nodes {
				for j := range m.targets(a) {
					if !a.can(s, i, j) {
						continue
					}
					t = *s
					if a.fault != 0 && m.MaxFaults > 0 {
						t.faults--
					}
					a.do(&t, i, j)
					m.canonical(&t)
					yield(&t, step{a, i, j})
				}
			}
		}
	}
}
