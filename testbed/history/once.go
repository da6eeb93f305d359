package history

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/mootkube/moot/testbed/heartbeat"
)

// Run is a process from its start to its last heartbeat. It counts as running in
// between, also where heartbeats are missing.
type Run struct {
	heartbeat.Process
	Last time.Duration
}

func (r Run) String() string {
	return fmt.Sprintf("%s on %s (pod %s) from %.2f to %.2f", r.Identity, r.Node, r.UID, r.Started.Seconds(), r.Last.Seconds())
}

// Pause is a period during which all processes of a node were frozen.
type Pause struct {
	Node     string
	From, To time.Duration
}

// CheckOnce returns an error if two runs of an identity overlap. The only exception is a run on a
// paused node, during the pause and for grace after it. It also returns the longest time that such
// an overlap lasted after a pause.
func CheckOnce(runs []Run, pauses []Pause, grace time.Duration) (longest time.Duration, err error) {
	pauses = slices.SortedFunc(slices.Values(pauses), func(a, b Pause) int { return cmp.Compare(a.From, b.From) })
	for i, a := range runs {
		for _, b := range runs[i+1:] {
			from, to := max(a.Started, b.Started), min(a.Last, b.Last)
			if a.Identity != b.Identity || from > to {
				continue
			}
			// Each pause that covers the start of the overlap moves that start.
			for _, p := range pauses {
				onNode := a.Node != b.Node && (p.Node == a.Node || p.Node == b.Node)
				if onNode && from <= to && p.From <= from && from <= p.To+grace {
					longest = max(longest, min(to-p.To, grace))
					from = p.To + grace + 1
				}
			}
			if from <= to {
				err = errors.Join(err, fmt.Errorf("an identity ran twice for %.2f s: %s, and %s", (to-from).Seconds(), a, b))
			}
		}
	}
	return longest, err
}
