package term

import (
	"testing"

	"github.com/mootkube/moot/gossip/crdt"
)

func TestBegins(t *testing.T) {
	old, young := Peer{Number: 1, Older: true}, Peer{Number: 3}
	for name, c := range map[string]struct {
		m     Member
		alive []Peer
		want  bool
	}{
		"first of all":                  {Member{Self: 2}, []Peer{young}, true},
		"an older one lives":            {Member{Self: 2}, []Peer{old, young}, false},
		"its leader lives":              {Member{Self: 2, Promised: ID{1, 1}}, []Peer{young}, false},
		"its leader is gone":            {Member{Self: 2, Promised: ID{1, 1}, LeaderGone: true}, []Peer{young}, true},
		"leads them all":                {Member{Self: 2, Role: Leader, Members: []crdt.NodeNumber{2, 3}}, []Peer{young}, false},
		"has lost one":                  {Member{Self: 2, Role: Leader, Members: []crdt.NodeNumber{2, 3}}, nil, true},
		"another has come":              {Member{Self: 2, Role: Leader, Members: []crdt.NodeNumber{2}}, []Peer{young}, true},
		"a member follows a later term": {Member{Self: 2, Role: Candidate, Promised: ID{1, 2}}, []Peer{{Number: 3, Promised: ID{2, 1}}}, true},
		"a candidate waits":             {Member{Self: 2, Role: Candidate, Promised: ID{1, 2}}, []Peer{young}, false},
	} {
		if got := c.m.Begins(c.alive); got != c.want {
			t.Errorf("%s: begins a term %v, want %v", name, got, c.want)
		}
	}
	m := Member{Self: 2, Promised: ID{4, 1}}
	if next := m.Next([]Peer{{Number: 3, Promised: ID{7, 3}}}); next != (ID{8, 2}) {
		t.Errorf("the next term is %s", next)
	}
}

func TestPromises(t *testing.T) {
	for name, c := range map[string]struct {
		m     Member
		id    ID
		older bool
		want  bool
	}{
		"nothing promised":         {Member{Self: 2}, ID{1, 1}, false, true},
		"an earlier term":          {Member{Self: 2, Promised: ID{3, 1}}, ID{2, 3}, true, false},
		"asked again":              {Member{Self: 2, Promised: ID{3, 1}}, ID{3, 1}, true, true},
		"its own leader":           {Member{Self: 2, Promised: ID{3, 1}}, ID{4, 1}, true, true},
		"its leader lives":         {Member{Self: 2, Promised: ID{3, 1}}, ID{4, 3}, true, false},
		"its leader is gone":       {Member{Self: 2, Promised: ID{3, 1}, LeaderGone: true}, ID{4, 3}, false, true},
		"leads, a younger one":     {Member{Self: 2, Promised: ID{3, 2}, Role: Leader}, ID{4, 3}, false, false},
		"leads, an older one":      {Member{Self: 2, Promised: ID{3, 2}, Role: Leader}, ID{4, 1}, true, false},
		"stands, an older one":     {Member{Self: 2, Promised: ID{3, 2}, Role: Candidate}, ID{4, 1}, true, true},
		"has given up its own one": {Member{Self: 2, Promised: ID{3, 2}}, ID{4, 3}, false, true},
	} {
		if got := c.m.Promises(c.id, c.older); got != c.want {
			t.Errorf("%s: promises %v, want %v", name, got, c.want)
		}
	}
}

func TestOpens(t *testing.T) {
	m := Member{Self: 2, Role: Candidate, Members: []crdt.NodeNumber{2, 3}}
	if !m.Opens([]Peer{{Number: 3}}) || m.Opens([]Peer{{Number: 3}, {Number: 4}}) {
		t.Error("a term opens before all members have promised")
	}
}
