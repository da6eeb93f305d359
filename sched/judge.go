package sched

import (
	"slices"
	"strings"
	"time"
)

// rules are what [judge] goes by beside the members.
type rules struct {
	brakeFor, brakeWindow, startupGrace time.Duration
	// kubeletGrace is how long a member may be without a kubelet.
	kubeletGrace time.Duration
	// woke is when this process went on after it stood still; zero: it never did.
	// No death is acted upon for wakeGrace after that.
	woke      time.Time
	wakeGrace time.Duration
}

const (
	// windowPerMember widens the brake's window: the more members there are,
	// the longer it takes to find out about all of them.
	windowPerMember = 500 * time.Millisecond
	// suspectSettles is how long most of the members must be silent before
	// their pods leave the endpoints: it may be this node that is cut off.
	suspectSettles = 2 * time.Second
	// longestRestart bounds announced restarts. Their end is a time by the
	// member's clock, which may be wrong.
	longestRestart = 2 * time.Minute
)

// judgement is what becomes of one node.
type judgement struct {
	verdict Verdict
	// unready: its pods are to be out of the endpoints.
	unready bool
	// lost: its Node is to be not ready.
	lost bool
	// silent is since when the node is lost, if its pods are to be replaced.
	silent time.Time
	// why pods wait, for people.
	why string
	// until is when the judgement changes if nothing else does; zero: never.
	until time.Time
	// once is added by [judgeOnce].
	once onceJudgement
}

// judge decides about every member. Released says which nodes all pods were
// already released from: it is read from the Node objects, so that the next
// leader knows what the last one did. Times are those at which this node's
// membership noticed something; none is read from an object.
//
// Dead nodes are not ready, and what may run twice is replaced, however many
// died. The rest waits when most of the members were lost at once: compared are
// those that are gone with those that were there before. Members released longer
// ago than the window are neither, so that crashes one after the other all
// count, down to the last node. Suspects count as gone, or the first to be
// declared dead would be released before the others are.
func judge(now time.Time, r rules, members []NodeHealth, released map[string]bool) map[string]judgement {
	window := max(r.brakeWindow, windowPerMember*time.Duration(len(members)))
	out := make(map[string]judgement, len(members))
	var open []NodeHealth // dead, and whether to release all of their pods is the question
	present, silent := 0, 0
	for _, m := range members {
		m = afterRestart(now, m)
		switch m.State {
		case NodeLeft:
			out[m.Name] = judgement{verdict: VerdictRemove}
			continue
		case NodeDead:
			if r.isSettled(now, m, released[m.Name], window) {
				out[m.Name] = judgement{verdict: VerdictEvict, unready: true, lost: true, silent: m.silentSince()}
				continue
			}
			open = append(open, m)
		case NodeSuspect:
			silent++
			out[m.Name] = judgement{verdict: VerdictDoubt, unready: true}
		case NodeRestarting:
			out[m.Name] = judgement{verdict: VerdictWait, until: m.Until}
		default:
			out[m.Name] = r.judgeLive(now, m)
		}
		present++
	}
	most, recall := 2*(silent+len(open)) > present, 2*len(open) > present
	for _, m := range open {
		out[m.Name] = r.judgeDead(now, m, released[m.Name] && !recall, most)
		if at := m.Since.Add(window); released[m.Name] && now.Before(at) {
			soonest(out, m.Name, at)
		}
	}
	if most {
		settle(now, members, out)
	}
	return out
}

// afterRestart is m, which counts as dead once the time it asked for is over.
// That time is measured from when the restart was noticed, so that a clock which
// is set meanwhile changes nothing.
func afterRestart(now time.Time, m NodeHealth) NodeHealth {
	if m.State != NodeRestarting {
		return m
	}
	m.Until = m.Since.Add(min(m.Until.Sub(m.Since), longestRestart))
	if !now.Before(m.Until) {
		m.State, m.Since, m.Silent = NodeDead, m.Until, time.Time{}
	}
	return m
}

// isSettled reports whether a dead node's pods are all to go, whatever happened
// to others.
func (r rules) isSettled(now time.Time, m NodeHealth, released bool, window time.Duration) bool {
	if r.isWaking(now) {
		return false
	}
	dead := now.Sub(m.Since)
	return released && (m.Unheard || dead >= window) || dead >= r.brakeFor+r.startup(m)
}

// isWaking reports whether this process stood still a moment ago: the others may
// have as well, or may not have noticed yet that this one is back.
func (r rules) isWaking(now time.Time) bool { return now.Before(r.woke.Add(r.wakeGrace)) }

func (r rules) judgeLive(now time.Time, m NodeHealth) judgement {
	if !m.KubeletDown {
		return judgement{verdict: VerdictKeep}
	}
	if until := m.kubeletDownSince.Add(r.kubeletGrace); now.Before(until) {
		return judgement{verdict: VerdictAbandon, until: until}
	}
	return judgement{verdict: VerdictAbandon, lost: true}
}

// startup is what m gets on top because it was never heard of.
func (r rules) startup(m NodeHealth) time.Duration {
	if m.Unheard {
		return r.startupGrace
	}
	return 0
}

func (r rules) judgeDead(now time.Time, m NodeHealth, released, most bool) judgement {
	j := judgement{verdict: VerdictEvict, unready: true, lost: true, silent: m.silentSince()}
	starts := m.Since.Add(r.startup(m))
	switch {
	case r.isWaking(now) && now.Before(r.woke.Add(suspectSettles)):
		return judgement{verdict: VerdictDoubt, until: r.woke.Add(min(suspectSettles, r.wakeGrace))}
	case r.isWaking(now):
		j.verdict, j.silent, j.until = VerdictExpect, time.Time{}, r.woke.Add(r.wakeGrace)
		j.why = "the leader itself stood still a moment ago"
	case released:
	case now.Before(starts):
		j.verdict, j.silent, j.until = VerdictExpect, time.Time{}, starts
		j.why = "it gets time to start, as it was not heard of since the leader started"
	case most:
		j.verdict, j.until = VerdictHold, starts.Add(r.brakeFor)
		j.why = "most members were lost at once"
	}
	return j
}

// settle lets the endpoints of suspects be for a moment.
func settle(now time.Time, members []NodeHealth, out map[string]judgement) {
	for _, m := range members {
		j := out[m.Name]
		if at := m.Since.Add(suspectSettles); j.verdict == VerdictDoubt && now.Before(at) {
			j.unready = false
			out[m.Name] = j
			soonest(out, m.Name, at)
		}
	}
}

// soonest brings the time of the next look at a node forward.
func soonest(out map[string]judgement, name string, at time.Time) {
	j := out[name]
	if j.until.IsZero() || at.Before(j.until) {
		j.until = at
		out[name] = j
	}
}

// held lists the nodes of which pods wait because most members were lost at once,
// in order, and when the first of these waits ends.
func held(judged map[string]judgement) (names []string, until time.Time) {
	for name, j := range judged {
		if j.verdict != VerdictHold {
			continue
		}
		names = append(names, name)
		if until.IsZero() || j.until.Before(until) {
			until = j.until
		}
	}
	slices.SortFunc(names, strings.Compare)
	return names, until
}
