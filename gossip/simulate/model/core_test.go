package model

import (
	"strings"
	"testing"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/term"
)

// core replaces the model's decisions with those of package term.
type core struct{ *model }

func number(i int) crdt.NodeNumber { return crdt.NodeNumber(i + 1) }

func (s *state) id(t uint8) term.ID {
	if t == 0 {
		return term.ID{}
	}
	return term.ID{Number: uint64(t), Leader: number(int(s.leaders[t]))}
}

func (c core) member(s *state, i int) *term.Member {
	n := &s.nodes[i]
	l := int(s.leaders[n.promised])
	member := &term.Member{
		Self: number(i), Promised: s.id(n.promised), Role: term.Role(n.role),
		LeaderGone: n.dead.has(l) || c.reachable(s, i).has(l) && s.ended(n.promised),
	}
	for k := range c.Nodes {
		if n.members.has(k) {
			member.Members = append(member.Members, number(k))
		}
	}
	return member
}

// peers are the nodes that i considers alive.
func (c core) peers(s *state, i int) []term.Peer {
	var peers []term.Peer
	for k := range c.Nodes {
		if k == i || s.nodes[i].dead.has(k) {
			continue
		}
		peer := term.Peer{Number: number(k), Older: k < i}
		if c.reachable(s, i).has(k) {
			peer.Promised = s.id(s.nodes[k].promised)
		}
		peers = append(peers, peer)
	}
	return peers
}

func (c core) begins(s *state, i int) bool { return c.member(s, i).Begins(c.peers(s, i)) }

func (c core) promises(s *state, to, k int) bool {
	return c.member(s, k).Promises(s.id(s.nodes[to].promised), to < k)
}

func (c core) opens(s *state, i int) bool { return c.member(s, i).Opens(c.peers(s, i)) }

// TestTermPackage checks all properties with the decisions of package term.
func TestTermPackage(t *testing.T) {
	for _, c := range []Config{
		{Nodes: 2, Writes: 1, Faults: anyFault | Handover, Progress: true},
		{Nodes: 3, Writes: 1, Faults: anyFault, MaxFaults: 1, Progress: true},
	} {
		t.Run(name(c), func(t *testing.T) {
			m := newModel(c)
			m.decide = core{m}
			r := m.check()
			t.Logf("%d states", r.States)
			if r.Broken != NoProperty {
				t.Fatalf("violated: %v\n%s", r.Broken, strings.Join(r.Trace, "\n"))
			}
			if own := Check(c); r.States != own.States {
				t.Errorf("the model's own decisions lead to %d states", own.States)
			}
		})
	}
}
