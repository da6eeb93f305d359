package gossip

import (
	"fmt"
	"net/netip"
	"reflect"
	"testing"
	"time"

	"github.com/mootkube/moot/gossip/crdt"
)

func TestElect(t *testing.T) {
	m := func(name string, startTime crdt.Timestamp, s State) Member {
		return Member{Name: name, StartTime: startTime, State: s}
	}
	for what, c := range map[string]struct {
		members []Member
		want    string
	}{
		"nobody":             {nil, ""},
		"oldest":             {[]Member{m("a", 3, StateAlive), m("b", 1, StateAlive), m("c", 2, StateAlive)}, "b"},
		"name breaks ties":   {[]Member{m("b", 1, StateAlive), m("a", 1, StateAlive)}, "a"},
		"suspect keeps it":   {[]Member{m("a", 1, StateSuspect), m("b", 2, StateAlive)}, "a"},
		"dead loses it":      {[]Member{m("a", 1, StateDead), m("b", 2, StateAlive)}, "b"},
		"left loses it":      {[]Member{m("a", 1, StateLeft), m("b", 2, StateAlive)}, "b"},
		"restarting gave up": {[]Member{m("a", 1, StateRestarting), m("b", 2, StateAlive)}, "b"},
		"all restart":        {[]Member{m("a", 1, StateRestarting)}, ""},
	} {
		leader, ok := Elect(c.members)
		if leader.Name != c.want || ok != (c.want != "") {
			t.Errorf("%s: %q leads, want %q", what, leader.Name, c.want)
		}
	}
}

func TestState(t *testing.T) {
	now := time.Unix(1000, 0)
	limits := thresholds{suspect: time.Second, dead: 2 * time.Second}
	speaks := evidence{known: true}
	quiet := func(d time.Duration) evidence { return evidence{known: true, silent: d} }
	window := metadata{restart: now.Add(time.Minute)}
	for what, c := range map[string]struct {
		serfStatus serfStatus
		metadata   metadata
		evidence   evidence
		want       State
	}{
		"serf alone":                 {serfStatus: serfAlive, want: StateAlive},
		"speaks":                     {serfStatus: serfAlive, evidence: speaks, want: StateAlive},
		"silent":                     {serfStatus: serfAlive, evidence: quiet(time.Second), want: StateSuspect},
		"stream reset":               {serfStatus: serfAlive, evidence: evidence{known: true, broken: true}, want: StateSuspect},
		"failed":                     {serfStatus: serfFailed, want: StateDead},
		"failed but spoke just now":  {serfStatus: serfFailed, evidence: quiet(time.Second), want: StateSuspect},
		"failed and silent for long": {serfStatus: serfFailed, evidence: quiet(2 * time.Second), want: StateDead},
		"left":                       {serfStatus: serfLeft, want: StateLeft},
		"leaving":                    {serfStatus: serfAlive, metadata: metadata{leaving: true}, want: StateLeft},
		"restarting":                 {serfStatus: serfAlive, metadata: window, want: StateRestarting},
		"restarting and gone":        {serfStatus: serfFailed, metadata: window, want: StateRestarting},
		"restart took too long":      {serfStatus: serfFailed, metadata: metadata{restart: now}, want: StateDead},
		"unknown to serf":            {serfStatus: serfUnknown, want: StateDead},
	} {
		if got := state(peer{serfStatus: c.serfStatus, metadata: c.metadata}, c.evidence, now, limits); got != c.want {
			t.Errorf("%s: %s, want %s", what, got, c.want)
		}
	}
}

func TestTagsRoundTrip(t *testing.T) {
	c := metadata{
		number: 65535, origin: 1<<64 - 1, startTime: 1<<63 + 5, version: "v1.22.333-rc.1+build",
		api: netip.MustParseAddrPort("[2001:db8::1]:6443"), restart: time.UnixMilli(1790000000123), leaving: true,
	}
	size := 1
	for k, v := range c.tags() {
		size += len(k) + len(v) + 6
	}
	if size > 400 {
		t.Errorf("tags take %d bytes of 512", size)
	}
	if got := parseMetadata(c.tags()); got != c {
		t.Errorf("decoded %+v, want %+v", got, c)
	}
	if got := parseMetadata(map[string]string{tagNumber: "zzzzzzzz", tagStartTime: "-", tagAPI: "x", tagRestart: "?"}); got != (metadata{}) {
		t.Errorf("malformed tags decode to %+v", got)
	}
}

func TestCompatible(t *testing.T) {
	for _, c := range []struct {
		a, b string
		ok   bool
	}{{"v1.2.3", "v1.9.0", true}, {"1.2.3", "v1.0.0", true}, {"v1.2.3", "v2.0.0", false}, {"v0.1.0", "v1.0.0", false}, {"", "", true}, {"v1.0.0", "", false}} {
		if err := compatible(c.a, c.b); (err == nil) != c.ok {
			t.Errorf("%q and %q: %v", c.a, c.b, err)
		}
	}
}

// For any random selection, the graph of a large cluster must be connected in the direction in
// which changes flow, and have a small diameter.
func TestGraphIsConnected(t *testing.T) {
	const n, mesh, degree = 200, 10, 5
	live := make(map[string]bool, n)
	for i := range n {
		live[fmt.Sprintf("node-%d", i)] = true
	}
	edges := make(map[string]map[string]bool, n)
	for name := range live {
		others := make(map[string]bool, n-1)
		for o := range live {
			if o != name {
				others[o] = true
			}
		}
		var tn peerSelector
		edges[name] = tn.choose(time.Unix(0, 0), name, others, mesh, degree)
		if len(edges[name]) != degree || edges[name][name] {
			t.Fatalf("%s tails %v", name, edges[name])
		}
		again := tn.choose(time.Unix(1, 0), name, others, mesh, degree)
		if !reflect.DeepEqual(again, edges[name]) {
			t.Fatalf("%s changed the peers it tails too early", name)
		}
	}
	for start := range live {
		if far := diameterFrom(start, edges); far < 0 || far > 12 {
			t.Fatalf("the farthest node from %s is %d hops away", start, far)
		}
	}
}

// diameterFrom returns the number of hops from start to the farthest node, or -1 if a node is
// unreachable.
func diameterFrom(start string, edges map[string]map[string]bool) int {
	dist := map[string]int{start: 0}
	far := 0
	for queue := []string{start}; len(queue) > 0; queue = queue[1:] {
		for next := range edges[queue[0]] {
			if _, ok := dist[next]; !ok {
				dist[next] = dist[queue[0]] + 1
				far = max(far, dist[next])
				queue = append(queue, next)
			}
		}
	}
	if len(dist) != len(edges) {
		return -1
	}
	return far
}

func TestMeshTailsAll(t *testing.T) {
	live := map[string]bool{"a": true, "b": true}
	var tn peerSelector
	if got := tn.choose(time.Unix(0, 0), "c", live, 10, 5); !reflect.DeepEqual(got, live) {
		t.Errorf("tails %v", got)
	}
	if tn.due(time.Unix(1e6, 0)) {
		t.Error("a full mesh was chosen again")
	}
}

func TestRestartedMemberIsNoSuspectWhileItsStreamOpens(t *testing.T) {
	began := time.Unix(1000, 0)
	v := view{
		self:     Member{Name: "n1", Self: true},
		peers:    map[string]peer{"n2": {name: "n2", serfStatus: serfAlive}},
		evidence: map[string]evidence{"n2": {known: true, broken: true}},
		before:   map[string]Member{"n2": {Name: "n2", State: StateRestarting, Until: began.Add(time.Minute)}},
		limits:   thresholds{suspect: time.Second, dead: 2 * time.Second},
	}
	for second, want := range []State{StateRestarting, StateRestarting, StateSuspect} {
		v.now = began.Add(time.Duration(second) * time.Second)
		if v.before = v.members(); v.before["n2"].State != want {
			t.Errorf("after %d s: %s, want %s", second, v.before["n2"].State, want)
		}
	}
}
