package harm

import (
	"fmt"
	"slices"
	"time"
)

// Exception is a documented way in which Moot may do more harm than Kubernetes.
type Exception string

// The exceptions that the matrix can show.
const (
	Frozen     Exception = "frozen"
	Closed     Exception = "closed"
	Substitute Exception = "substitute"
)

func (e Exception) describe() string {
	return map[Exception]string{
		Frozen:     "a run-once pod that is not pinned is frozen while its side is not primary or its daemon has been silent for 350 s, and is killed if its node was fenced meanwhile",
		Closed:     "connections to pods on a machine that answers nothing are closed if the Service has other endpoints",
		Substitute: "a substitute runs beside its original, and later ends gracefully",
	}[e]
}

const (
	// noise is by how much Moot's outage may exceed upstream's.
	noise Seconds = 1
	// thawedWithin bounds the exception [Frozen]: the pod must answer this long after the fault.
	thawedWithin = 30 * time.Second
	// replacedWithin is how soon an app that starts at once answers elsewhere after a power loss.
	replacedWithin Seconds = 10
)

// Verdict says whether Moot did harm in a cell.
type Verdict struct {
	// Harm lists what Moot must not have done. The cell has passed if it is empty.
	Harm []string
	// Exceptions lists those that excuse a difference to upstream.
	Exceptions []Exception
	// Compared is false if upstream has no result. Harm then has only Moot's own guarantees.
	Compared bool
}

// Judge checks Moot's result of a cell, and compares it with upstream's if there is one.
func Judge(c Cell, moot Result, upstream Results) Verdict {
	v := Verdict{Harm: c.Violations(moot)}
	for _, client := range c.clients() {
		if outage := moot.Workloads[quick].Clients[client].Outage; c.fault == crash && outage > replacedWithin {
			v.harm(quick, "answered on the %s after %.1f s, later than %.0f s", client, outage, replacedWithin)
		}
	}
	var theirs Result
	if theirs, v.Compared = upstream[c.Name]; v.Compared {
		for _, w := range workloads(c.nodes) {
			v.compare(c, w, moot.Workloads[w.name], theirs.Workloads[w.name])
		}
	}
	slices.Sort(v.Exceptions)
	v.Exceptions = slices.Compact(v.Exceptions)
	return v
}

func (v *Verdict) harm(workload, format string, args ...any) {
	v.Harm = append(v.Harm, workload+": "+fmt.Sprintf(format, args...))
}

func (v *Verdict) compare(c Cell, w workload, ours, theirs Outcome) {
	// differs records a difference as an exception if that applies, and otherwise as harm.
	differs := func(e Exception, applies bool, format string, args ...any) {
		if applies {
			v.Exceptions = append(v.Exceptions, e)
		} else {
			v.harm(w.name, format, args...)
		}
	}
	if more := ours.Restarts - theirs.Restarts; more > 0 {
		differs(Frozen, more <= c.replacedWhileFrozen(w), "%d containers restarted, upstream %d", ours.Restarts, theirs.Restarts)
	}
	if ours.Lost && !theirs.Lost {
		v.harm(w.name, "lost, but not in upstream")
	}
	for _, client := range c.clients() {
		outage, allowed := ours.Clients[client].Outage, theirs.Clients[client].Outage
		// Sums of tenths are not exact.
		if outage > allowed+noise+0.01 && (!ours.Lost || !theirs.Lost) {
			frozen := c.frozen(w) > 0 && outage <= toSeconds(c.frozenFor()+thawedWithin)
			differs(Frozen, frozen, "outage of %.1f s on the %s, upstream %.1f s", outage, client, allowed)
		}
	}
	// If upstream restarted the server, its connections are dead too, even if no client has noticed.
	if ours.Reset && !theirs.Reset && theirs.Restarts == 0 {
		differs(Closed, c.fault.silences() && w.substitutable(), "a long-lived connection broke, but not in upstream")
	}
	if ours.Pods > theirs.Pods && w.substitutable() {
		v.Exceptions = append(v.Exceptions, Substitute)
	}
}
