package sched

import (
	"slices"
	"strings"
	"time"
)

// rules are the settings for [judge].
type rules struct {
	evictionDelay, massFailureWindow, startupGrace time.Duration
	// kubeletGrace is how long a member may be without a kubelet.
	kubeletGrace time.Duration
	// woke is when this process resumed after its last pause, or zero. No pods are moved for
	// wakeGrace after that.
	woke      time.Time
	wakeGrace time.Duration
}

const (
	// windowPerMember widens the mass failure window, because detecting the failure of more members
	// takes longer.
	windowPerMember = 500 * time.Millisecond
	// suspectSettles is how long most members must be silent before their pods leave the endpoints.
	// This node may be the isolated one.
	suspectSettles = 2 * time.Second
	// longestRestart limits announced restarts. Their end is given by the member's clock, which may
	// be wrong.
	longestRestart = 2 * time.Minute
)

// judgement is the decision about one node.
type judgement struct {
	verdict Verdict
	// unready: remove its pods from the endpoints.
	unready bool
	// lost: mark its Node as not ready.
	lost bool
	// silent is when the node was lost. It is set only if its pods may be replaced.
	silent time.Time
	// why tells users why pods wait.
	why string
	// until is when the judgement expires, or zero for never.
	until time.Time
	// once is added by [judgeOnce].
	once onceJudgement
}

// judge decides what happens to every member. released lists the nodes whose pods were all released
// for eviction already. It comes from the Node objects, so a new leader knows what the previous one
// did. All times are when this node's membership noticed a change; none is read from an object.
//
// Dead nodes become not ready, and pods that may run twice are replaced, however many nodes died.
// The other pods wait if most members were lost at once. Members that were released before the mass
// failure window count neither as lost nor as present, so consecutive crashes are all handled, down
// to the last node. Suspects count as lost. Otherwise the first member to be declared dead would be
// released before the others are declared dead.
func judge(now time.Time, r rules, members []NodeHealth, released map[string]bool) map[string]judgement {
	window := max(r.massFailureWindow, windowPerMember*time.Duration(len(members)))
	out := make(map[string]judgement, len(members))
	var open []NodeHealth // dead members that may have to wait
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
			out[m.Name] = judgement{verdict: VerdictSuspect, unready: true}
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

// afterRestart returns m, marked as dead if its announced restart is overdue. The time counts from
// when this node noticed the restart, so clock changes have no effect.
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

// isSettled reports whether all pods of a dead node must move, regardless of other members.
func (r rules) isSettled(now time.Time, m NodeHealth, released bool, window time.Duration) bool {
	if r.isWaking(now) {
		return false
	}
	dead := now.Sub(m.Since)
	return released && (m.Unheard || dead >= window) || dead >= r.evictionDelay+r.startup(m)
}

// isWaking reports whether this process was paused a moment ago. The other members may have been
// paused too, or may not have noticed yet that it is back.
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

// startup returns the extra time for a member that this node has never seen.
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
		return judgement{verdict: VerdictSuspect, until: r.woke.Add(min(suspectSettles, r.wakeGrace))}
	case r.isWaking(now):
		j.verdict, j.silent, j.until = VerdictExpect, time.Time{}, r.woke.Add(r.wakeGrace)
		j.why = "the leader was paused a moment ago"
	case released:
	case now.Before(starts):
		j.verdict, j.silent, j.until = VerdictExpect, time.Time{}, starts
		j.why = "it may still be starting: the leader has not seen it since its own start"
	case most:
		j.verdict, j.until = VerdictMassFailure, starts.Add(r.evictionDelay)
		j.why = "most members were lost at once"
	}
	return j
}

// settle keeps the pods of new suspects in the endpoints for a moment.
func settle(now time.Time, members []NodeHealth, out map[string]judgement) {
	for _, m := range members {
		j := out[m.Name]
		if at := m.Since.Add(suspectSettles); j.verdict == VerdictSuspect && now.Before(at) {
			j.unready = false
			out[m.Name] = j
			soonest(out, m.Name, at)
		}
	}
}

// soonest makes a node's judgement expire no later than at.
func soonest(out map[string]judgement, name string, at time.Time) {
	j := out[name]
	if j.until.IsZero() || at.Before(j.until) {
		j.until = at
		out[name] = j
	}
}

// massFailureNodes returns the sorted names of the nodes whose pods wait because of a mass failure, and when
// the first wait ends.
func massFailureNodes(judged map[string]judgement) (names []string, until time.Time) {
	for name, j := range judged {
		if j.verdict != VerdictMassFailure {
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
