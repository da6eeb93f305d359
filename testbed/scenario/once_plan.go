package scenario

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"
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
	out := strings.Join(faults, ", after "+seconds(p.gap)+" ")
	if p.early > 0 {
		out += ", repaired after " + seconds(p.early)
	}
	return out
}
