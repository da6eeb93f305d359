package nodes

import "time"

// rules are the settings for [judge].
type rules struct {
	evictionDelay, stallGrace, startupGrace time.Duration
	// kubeletGrace is how long a member may be without a kubelet.
	kubeletGrace time.Duration
	// woke is when this process resumed after its last pause, or zero. No pods are moved for
	// wakeGrace after that.
	woke      time.Time
	wakeGrace time.Duration
	// primarySince is since when this side has been primary, or zero if it is not.
	primarySince time.Time
}

const (
	// wakeSettles is how long after a pause of this process all members count as suspect at most.
	wakeSettles = 2 * time.Second
	// sideSettles is how long a side may still count as primary after it has lost members.
	sideSettles = 10 * time.Second
	// longestRestart limits announced restarts. Their end is given by the member's clock, which may
	// be wrong.
	longestRestart = 2 * time.Minute
)

// withdrawal says which pods of a node the leader marks as not ready. These marks survive a merge
// for a moment, so the less certain a side is, the fewer it makes: the marks of two sides together
// must not empty a Service. Each node's Service proxy avoids unreachable pods regardless.
type withdrawal int

const (
	withdrawNone     withdrawal = iota
	withdrawReplaced            // pods whose owner has a ready substitute on a healthy node
	withdrawReplicas            // pods of a ReplicaSet that has any ready pod on a healthy node
	withdrawSpare               // pods of any owner that has one
	withdrawAll
)

// judgement is the decision about one node.
type judgement struct {
	verdict  Verdict
	withdraw withdrawal
	// lost: mark its Node as not ready.
	lost bool
	// silent is when the tolerations of its pods start to count. It is zero while all pods stay.
	silent time.Time
	// patience is the shortest toleration that applies.
	patience time.Duration
	// planned: the machine shuts down, so tolerations do not delay its pods.
	planned bool
	// why tells users why all pods wait.
	why string
	// until is when the judgement expires, or zero for never.
	until time.Time
	// once is added by [judgeOnce].
	once onceJudgement
}

// isHealthy reports whether the node's pods can be expected to serve.
func (j judgement) isHealthy() bool {
	return j.withdraw == withdrawNone && j.silent.IsZero() && j.verdict != VerdictSuspect
}

// judge decides what happens to every member. confirmed lists the nodes that a leader has declared
// dead before. It comes from the Node objects, so a new leader knows what the previous one did. All
// times are when this node noticed a change; none is read from an object.
func judge(now time.Time, r rules, members []Health, confirmed map[string]bool) map[string]judgement {
	out := make(map[string]judgement, len(members))
	majority := reachesMost(members)
	for _, m := range members {
		m = afterRestart(now, m)
		var j judgement
		switch m.State {
		case Left:
			out[m.Name] = judgement{verdict: VerdictRemove}
			continue
		case Dead:
			j = r.judgeDead(now, m, confirmed[m.Name], majority)
		case Suspect:
			if j.verdict = VerdictSuspect; majority {
				j.withdraw = withdrawReplicas
			}
		case Stalled:
			j = r.judgeStalled(now, m)
		case Restarting:
			j = judgement{verdict: VerdictWait, until: m.Until}
		default:
			j = r.judgeLive(now, m)
		}
		if !m.shutdownSince.IsZero() {
			j.planned, j.silent, j.patience, j.why = true, m.shutdownSince, 0, ""
			j.withdraw = max(j.withdraw, withdrawSpare)
		}
		out[m.Name] = j
	}
	return out
}

// reachesMost reports whether this side has more than half of the members. No other side then has.
func reachesMost(members []Health) bool {
	lead := 0
	for _, m := range members {
		switch m.State {
		case Left:
		case Suspect, Dead:
			lead--
		default:
			lead++
		}
	}
	return lead > 0
}

// afterRestart returns m, marked as dead if its announced restart is overdue. The time counts from
// when this node noticed the restart, so clock changes have no effect.
func afterRestart(now time.Time, m Health) Health {
	if m.State != Restarting {
		return m
	}
	m.Until = m.Since.Add(min(m.Until.Sub(m.Since), longestRestart))
	if !now.Before(m.Until) {
		m.State, m.Since, m.Silent = Dead, m.Until, time.Time{}
	}
	return m
}

func (r rules) judgeLive(now time.Time, m Health) judgement {
	if !m.KubeletDown {
		return judgement{verdict: VerdictKeep, silent: m.notReadySince}
	}
	lost := m.kubeletDownSince.Add(r.kubeletGrace)
	if now.Before(lost) {
		return judgement{verdict: VerdictAbandon, until: lost}
	}
	return judgement{verdict: VerdictAbandon, lost: true, withdraw: withdrawSpare, silent: lost}
}

// judgeStalled takes as long as Kubernetes does for a silent kubelet, because the pods still run.
func (r rules) judgeStalled(now time.Time, m Health) judgement {
	lost := later(m.silentSince(), r.woke).Add(r.stallGrace)
	if now.Before(lost) {
		return judgement{verdict: VerdictStall, until: lost}
	}
	return judgement{verdict: VerdictStall, lost: true, withdraw: withdrawSpare, silent: lost, patience: r.evictionDelay}
}

func (r rules) judgeDead(now time.Time, m Health, confirmed, majority bool) judgement {
	j := judgement{verdict: VerdictExpect, lost: true, withdraw: withdrawReplaced}
	if majority {
		j.withdraw = withdrawReplicas
	}
	settled, awake, started := r.woke.Add(min(wakeSettles, r.wakeGrace)), r.woke.Add(r.wakeGrace), m.Since.Add(r.startupGrace)
	switch {
	case now.Before(settled): // the others may have been paused too, or have not noticed that this node is back
		return judgement{verdict: VerdictSuspect, until: settled}
	case now.Before(awake):
		j.until, j.why = awake, "the leader was paused a moment ago"
		return j
	case m.Unheard && !confirmed && now.Before(started):
		j.until, j.why = started, "it may still be starting: the leader has not seen it since its own start"
		return j
	}
	j.verdict, j.silent = VerdictEvict, m.silentSince()
	all := j.silent.Add(r.evictionDelay)
	if !r.primarySince.IsZero() {
		if sure := j.silent.Add(sideSettles); !majority && now.Before(sure) {
			j.until = sure
			return j
		}
		j.withdraw, all = withdrawSpare, j.silent.Add(r.stallGrace)
	}
	if j.until = all; !now.Before(all) {
		j.withdraw, j.until = withdrawAll, time.Time{}
	}
	return j
}

func later(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}
