package harm

import (
	"fmt"
	"slices"
	"time"
)

// Durations of a fault at which the expectations change.
const (
	// runLease is Moot's default run lease.
	runLease = 10 * time.Second
	// endpointsKept is how long Kubernetes keeps the pods of a silent node in Services.
	endpointsKept = 50 * time.Second
	// podsKept is how long Kubernetes tolerates an unreachable node.
	podsKept = 300 * time.Second
	// movedBy is ample time for any pod to move, even on a busy host.
	movedBy = 60 * time.Second
)

// Violations lists the guarantees that a result of Moot breaks. They are outcomes, not times, and
// they need no result of upstream.
func (c Cell) Violations(r Result) (found []string) {
	for _, w := range workloads(c.nodes) {
		report := func(format string, args ...any) { found = append(found, w.name+": "+fmt.Sprintf(format, args...)) }
		o, measured := r.Workloads[w.name]
		if !measured {
			report("not measured")
			continue
		}
		if o.TwoWriters > 0 {
			report("two nodes wrote to the volume for %.1f s", o.TwoWriters)
		}
		// Each side may run all replicas, beside a set that is terminating.
		if limit := len(w.on) * (c.nodes + 1); o.Pods > limit {
			report("%d pods, more than %d", o.Pods, limit)
		}
		if _, hog := c.fault.hogs(); hog {
			continue // what the kernel does to other pods is judged only against upstream
		}
		if o.Lost && (w.kind != kindPod || c.lasts < podsKept) {
			report("did not come back")
		}
		if allowed := c.restartsAnyway(w) + c.replacedWhileFrozen(w); o.Restarts > allowed {
			report("%d containers restarted, %d may", o.Restarts, allowed)
		}
		for _, client := range c.clients() {
			requests := o.Clients[client]
			if requests.Down && c.mustAnswer(w, client) {
				report("did not answer on the %s at the end of the fault", client)
			}
			if requests.Failed > 0 && c.fault == shutdown && w.name == slow {
				report("%d requests failed on the %s despite a second replica", requests.Failed, client)
			}
		}
	}
	return found
}

// restartsAnyway counts the pods that Kubernetes restarts too: their machine was off, or silent for
// too long.
func (c Cell) restartsAnyway(w workload) int {
	if c.fault.powersOff() || c.lasts >= podsKept {
		return w.podsOn(c.hits)
	}
	return 0
}

// losesLease reports whether a node that stays on is outside the primary side for longer than its
// run lease.
func (c Cell) losesLease(r Role) bool {
	switch {
	case c.lasts < runLease || c.off(r):
		return false
	case c.fault == cut, c.fault == stall && len(c.victims) == c.nodes, c.fault == kill && c.lasts > endpointsKept+podsKept:
		return c.hits(r)
	}
	// Of two nodes, the leader decides the tie.
	return c.nodes == 2 && c.hits(Leader) && r == Follower
}

// frozen counts the pods that Moot may freeze.
func (c Cell) frozen(w workload) int {
	if !w.leased() {
		return 0
	}
	return w.podsOn(c.losesLease)
}

// frozenFor returns the part of the fault in which pods may be frozen.
func (c Cell) frozenFor() time.Duration {
	if c.fault == kill {
		return c.lasts - endpointsKept - podsKept
	}
	return c.lasts
}

// replacedWhileFrozen counts the frozen pods that a primary side replaces.
func (c Cell) replacedWhileFrozen(w workload) int {
	if c.fault == cut && len(c.victims) == 1 {
		return c.frozen(w)
	}
	return 0
}

// mustAnswer reports whether a client must get answers from a workload at the end of the fault.
func (c Cell) mustAnswer(w workload, client Role) bool {
	if c.lasts < runLease {
		return false // a short fault is over before anybody has reacted
	}
	stays := func(r Role) bool {
		withdrawn := c.hits(r) && c.lasts >= endpointsKept && (c.fault == stall || c.fault == kill)
		return c.reaches(client, r) && !withdrawn && (!w.leased() || !c.losesLease(r))
	}
	if slices.ContainsFunc(w.on, stays) {
		return true
	}
	if c.lasts < movedBy || !c.fault.silences() {
		return false
	}
	primary := len(c.victims) == 1 && !c.hits(client) && !c.losesLease(client)
	return w.substitutable() || w.leased() && primary
}
