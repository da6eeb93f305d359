package sched

import (
	"testing"
	"time"
)

func TestSubstitutesWaitForMembersToCatchUp(t *testing.T) {
	now := time.Now()
	for name, c := range map[string]struct {
		state     NodeState
		ago, want time.Duration
		merging   bool
	}{
		"just back":             {NodeAlive, 2 * time.Second, 8 * time.Second, true},
		"still merging":         {NodeAlive, 20 * time.Second, 5 * time.Second, true},
		"follows":               {NodeAlive, 20 * time.Second, 0, false},
		"never follows":         {NodeAlive, mergeWithin, 0, true},
		"another member is off": {NodeDead, time.Second, 0, true},
	} {
		r := replicaRules{settle: 10 * time.Second, members: func() []NodeHealth {
			return []NodeHealth{{State: c.state, Since: now.Add(-c.ago), Merging: c.merging}}
		}}
		if got := max(0, r.caughtUpAt(now).Sub(now)); got != c.want {
			t.Errorf("%s: waits %s, want %s", name, got, c.want)
		}
	}
}
