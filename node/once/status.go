package once

import (
	"maps"
	"slices"
	"strings"

	"github.com/mootkube/moot/gossip/primary"
	"github.com/mootkube/moot/node/fence"
)

// Status shows whether this node is on the primary side, and what that means for its pods.
type Status struct {
	primary.Status
	Running int       `json:"running"`           // pods that hold an identity
	Pinned  []string  `json:"pinned,omitempty"`  // those of them that need no lease, as namespace/name
	Stopped []string  `json:"stopped,omitempty"` // by the fence, as namespace/name
	Frozen  []string  `json:"frozen,omitempty"`  // those of them that continue if they were not replaced
	Waiting []Waiting `json:"waiting,omitempty"`

	FenceProblems []string `json:"-"` // the last warnings, which concern only this node
}

// Waiting is a pod that cannot start yet.
type Waiting struct {
	Pod string `json:"pod"` // namespace/name
	Why string `json:"why"`
}

// Status may be called at any time.
func (p *Pods) Status() Status {
	s := Status{Status: p.cfg.Component.Status()}
	state := p.cfg.Locks.current()
	for _, lock := range state.Pods {
		switch standing := p.cfg.Locks.standingOf(state, lock); {
		case lock.Cgroup == "":
			s.FenceProblems = append(s.FenceProblems, "the fence cannot stop pod "+lock.Identity+", which has no cgroup: leave the kubelet's cgroups-per-qos on")
		case standing == killed:
			s.Stopped = append(s.Stopped, lock.Identity)
		case standing == frozen:
			s.Stopped, s.Frozen = append(s.Stopped, lock.Identity), append(s.Frozen, lock.Identity)
		default:
			s.Running++
		}
	}
	pins, _ := p.cfg.Locks.pins()
	for _, pin := range pins {
		s.Pinned = append(s.Pinned, pin.Identity)
	}
	slices.Sort(s.Pinned)
	s.Running += len(pins)
	if problem := fence.Problem(p.cfg.Locks.cfg.FenceDir); problem != "" {
		s.FenceProblems = append(s.FenceProblems, "fence: "+problem)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.failure != nil {
		s.FenceProblems = append(s.FenceProblems, p.failure.Error())
	}
	s.Warnings = append(s.Warnings, s.FenceProblems...)
	for _, identity := range slices.Sorted(maps.Keys(p.waiting)) {
		s.Waiting = append(s.Waiting, Waiting{Pod: identity, Why: p.waiting[identity]})
	}
	return s
}

// setWaiting records why a pod waits. An empty reason ends the wait.
func (p *Pods) setWaiting(identity, why string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.waiting[identity] = why; why == "" {
		delete(p.waiting, identity)
	}
}

func whyWaiting(s primary.Status, lock fence.Pod, pinnedOn []string) string {
	earlier := "an earlier pod of this name is still running"
	if lock.Claims != "" {
		earlier = "a pod on another node with one of its claims, or " + earlier
	}
	switch {
	case s.Enforced && !s.Primary:
		return "its node is not on the primary side: " + s.Why
	case len(s.Absent) > 0:
		return "the run lease of " + strings.Join(s.Absent, ", ") + " has not ended yet"
	case len(pinnedOn) > 0:
		return "an earlier pod of this name is pinned to " + strings.Join(pinnedOn, ", ") + "; bring that node back, delete that pod's claim, or use moot remove if the machine is off for good"
	case len(s.Stalled) > 0:
		return earlier + ", perhaps on " + strings.Join(s.Stalled, ", ") + ", whose daemon does not answer"
	case len(s.Parked) > 0:
		return earlier + ", perhaps on " + strings.Join(s.Parked, ", ") + "; start the daemon there, or use moot remove if the machine is off for good"
	}
	return earlier
}
