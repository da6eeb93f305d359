package main

import (
	"fmt"
	"slices"
	"strings"

	"github.com/mootkube/moot/node/control"
)

// sideLine describes whether this side of the cluster may run workloads that must not run twice.
func sideLine(s *control.RunOnceStatus) string {
	switch {
	case !s.Enforced:
		return "not decided, so StatefulSets and Jobs may run twice in a partition: " + s.Why
	case !s.Primary:
		return "not primary, so StatefulSets and Jobs do not run here: " + s.Why
	}
	line := "primary: " + strings.Join(s.Members, ", ")
	if len(s.Members)%2 == 0 {
		line += fmt.Sprintf("; tie-breaker %s", s.TieBreaker)
	}
	return line
}

// onceLines returns status lines about the pods that must not run twice: running, pinned,
// frozen, stopped and waiting.
func onceLines(s *control.RunOnceStatus) (lines []string) {
	if s.Running > 0 {
		lines = append(lines, fmt.Sprintf("%d running here that must not run twice", s.Running))
	}
	for _, group := range []struct {
		names []string
		text  string
	}{
		{s.Pinned, "pinned here by local volumes; needs no run lease"},
		{s.Frozen, "frozen here because the run lease ended; continues if this node returns before it is replaced"},
		{slices.DeleteFunc(slices.Clone(s.Stopped), func(pod string) bool { return slices.Contains(s.Frozen, pod) }), "stopped here because the run lease ended"},
		{s.Absent, "lost; none start until the run lease there has ended"},
		{s.Parked, "daemon stopped on purpose; pods stay there until it returns or is removed"},
		{s.Stalled, "daemon does not answer; the leader renews the run lease there"},
		{s.Fenced, "fenced; only pinned pods may run there"},
	} {
		if len(group.names) > 0 {
			lines = append(lines, strings.Join(group.names, ", ")+": "+group.text)
		}
	}
	for _, w := range s.Waiting {
		lines = append(lines, w.Pod+" waits: "+w.Why)
	}
	return lines
}

func printRunOnce(s *control.RunOnceStatus) {
	if s == nil { // the daemon is starting, or runs an older version
		return
	}
	fmt.Printf("side     %s\n", sideLine(s))
	for _, line := range onceLines(s) {
		fmt.Printf("once     %s\n", line)
	}
}
