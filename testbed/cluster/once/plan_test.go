package once

import (
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mootkube/moot/testbed/harness"
)

type faultKind string

const (
	faultPartition faultKind = "partition"
	faultKill      faultKind = "kill"
	faultReboot    faultKind = "reboot"
	faultPause     faultKind = "pause"
)

// plannedFault hits one node or, if it is a partition, a minority.
type plannedFault struct {
	kind  faultKind
	nodes []string
}

// roundPlan is what happens in a round.
type roundPlan struct {
	faults []plannedFault
	gap    time.Duration // between two faults; half of it lies between their repairs
	// early is the time from the last fault to the repair. Zero waits for the pods to move.
	early   time.Duration
	reverse bool // the last fault is repaired first
}

// planRound is a pure function. It needs three or more nodes.
func planRound(seed uint64, round int, nodes []string) roundPlan {
	rnd := rand.New(rand.NewPCG(seed, uint64(round)))
	draw := func() plannedFault {
		kinds := []faultKind{faultPartition, faultPartition, faultKill, faultKill, faultReboot, faultReboot, faultPause}
		f, size := plannedFault{kind: kinds[rnd.IntN(len(kinds))]}, 1
		if f.kind == faultPartition {
			size += rnd.IntN((len(nodes) - 1) / 2)
		}
		for _, i := range rnd.Perm(len(nodes))[:size] {
			f.nodes = append(f.nodes, nodes[i])
		}
		return f
	}
	first := draw()
	p := roundPlan{faults: []plannedFault{first}}
	if rnd.IntN(4) == 0 {
		second := draw()
		// A node can be partitioned and have one other fault.
		for second.nodes[0] == first.nodes[0] && (second.kind == faultPartition) == (first.kind == faultPartition) {
			second = draw()
		}
		p.faults = append(p.faults, second)
		p.gap, p.reverse = time.Duration(rnd.IntN(14_000))*time.Millisecond, rnd.IntN(2) == 0
	}
	if rnd.IntN(3) == 0 { // around the expiry of the run lease
		p.early = time.Duration(6_000+rnd.IntN(9_000)) * time.Millisecond
	}
	return p
}

func (p roundPlan) victims() (all []string) {
	for _, f := range p.faults {
		all = append(all, f.nodes...)
	}
	return all
}

func (p roundPlan) killed() (all []string) {
	for _, f := range p.faults {
		if f.kind == faultKill {
			all = append(all, f.nodes...)
		}
	}
	return all
}

func (p roundPlan) pauses() bool {
	return slices.ContainsFunc(p.faults, func(f plannedFault) bool { return f.kind == faultPause })
}

func (p roundPlan) String() string {
	var faults []string
	for _, f := range p.faults {
		faults = append(faults, fmt.Sprintf("%s %s", f.kind, strings.Join(f.nodes, ",")))
	}
	out := strings.Join(faults, ", after "+harness.Seconds(p.gap)+" ")
	if p.early > 0 {
		out += ", repaired after " + harness.Seconds(p.early)
	}
	return out
}

func TestPlansRepeatAndCoverAllCases(t *testing.T) {
	nodes, seen := []string{"n1", "n2", "n3"}, map[[3]any]bool{}
	for round := 1; round <= 200; round++ {
		p := planRound(1, round, nodes)
		if again := planRound(1, round, nodes); !reflect.DeepEqual(p, again) {
			t.Fatalf("round %d: %s, then %s", round, p, again)
		}
		for _, f := range p.faults {
			seen[[3]any{f.kind, len(p.faults), p.early > 0}] = true
		}
	}
	if len(seen) != 4*2*2 {
		t.Errorf("only these cases occur: %v", seen)
	}
}

func TestRoundsResume(t *testing.T) {
	r := Rounds{Seed: 1, First: 1, Last: 3, Progress: filepath.Join(t.TempDir(), "progress")}
	for _, round := range []int{2, 11} {
		if err := r.record(r.label(3, round) + "passed"); err != nil {
			t.Fatal(err)
		}
	}
	for nodes, want := range map[int][]int{3: {1, 3}, 5: {1, 2, 3}} {
		if got, err := r.remaining(nodes); err != nil || !slices.Equal(got, want) {
			t.Errorf("%d nodes: rounds %v, want %v: %v", nodes, got, want, err)
		}
	}
}
