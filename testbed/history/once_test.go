package history

import (
	"slices"
	"testing"
	"time"

	"github.com/mootkube/moot/testbed/heartbeat"
)

func TestCheckOnce(t *testing.T) {
	const s = time.Second
	run := func(identity, node string, from, to time.Duration) Run {
		return Run{heartbeat.Process{Identity: identity, Node: node, Started: from * s}, to * s}
	}
	old := run("a", "n1", 0, 71)
	for _, test := range []struct {
		name    string
		other   Run
		pauses  []Pause
		longest time.Duration
		twice   bool
	}{
		{"one after the other", run("a", "n2", 72, 90), nil, 0, false},
		{"another identity", run("b", "n2", 20, 90), nil, 0, false},
		{"overlap", run("a", "n2", 70, 90), nil, 0, true},
		{"a single heartbeat", run("a", "n2", 20, 20), nil, 0, true},
		{"killed soon after a pause", run("a", "n2", 20, 90), []Pause{{"n1", 10 * s, 70 * s}}, s, false},
		{"killed late after a pause", run("a", "n2", 20, 90), []Pause{{"n1", 10 * s, 68 * s}}, 2 * s, true},
		{"only during a pause", run("a", "n2", 20, 30), []Pause{{"n1", 10 * s, 40 * s}}, 0, false},
		{"before a pause", run("a", "n2", 9, 90), []Pause{{"n1", 10 * s, 70 * s}}, 0, true},
		{"a third node was paused", run("a", "n2", 20, 90), []Pause{{"n3", 10 * s, 70 * s}}, 0, true},
		{"both on the paused node", run("a", "n1", 70, 90), []Pause{{"n1", 10 * s, 70 * s}}, 0, true},
		{"between pauses", run("a", "n2", 20, 90), []Pause{{"n1", 40 * s, 70 * s}, {"n1", 10 * s, 30 * s}}, 2 * s, true},
	} {
		runs := []Run{old, test.other}
		for range 2 {
			longest, err := CheckOnce(runs, test.pauses, 2*s)
			if longest != test.longest || (err != nil) != test.twice {
				t.Errorf("%s: longest overlap %s, error %v", test.name, longest, err)
			}
			slices.Reverse(runs)
		}
	}
}
