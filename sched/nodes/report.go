package nodes

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"
)

// publish reports changes in the log, in Events and to Config.Report.
func (nc *reconciler) publish(now time.Time, members []Health, judged map[string]judgement, lost map[string][]lostPod) {
	report := Report{Tenure: nc.report.Tenure, Since: nc.report.Since, Volumes: slices.Sorted(slices.Values(nc.strandedLines))}
	failed := nc.work.failures()
	for _, m := range members {
		j := judged[m.Name]
		before, known := nc.since[m.Name]
		line := NodeReport{Name: m.Name, Verdict: j.verdict, Since: before.Since}
		if !known || before.Verdict != j.verdict {
			line.Since = now
			nc.recordVerdict(m, before.Verdict, j.verdict)
		}
		line.Unready, line.Error = len(nc.view.podsOf(byMarkedUnready, m.Name)), failed[m.Name]
		for _, pod := range lost[m.Name] {
			nc.count(now, &line, pod, j)
		}
		if line.Waiting > 0 {
			report.Held, report.Until = append(report.Held, m.Name), earlier(report.Until, line.WaitsUntil)
		}
		nc.since[m.Name] = line
		report.Nodes = append(report.Nodes, line)
	}
	slices.Sort(report.Held)
	slices.SortFunc(report.Nodes, func(a, b NodeReport) int { return strings.Compare(a.Name, b.Name) })
	if len(nc.since) > len(members) { // some members are no longer listed
		for name := range nc.since {
			if _, ok := judged[name]; !ok {
				delete(nc.since, name)
				delete(nc.leftovers, name)
				delete(nc.starting, name)
			}
		}
	}
	if nc.cfg.Report != nil && !reflect.DeepEqual(report, nc.report) {
		nc.cfg.Report(report)
	}
	nc.report = report
}

func (nc *reconciler) recordVerdict(m Health, before, verdict Verdict) {
	if before != "" || verdict != VerdictKeep {
		nc.log.Info("judged node", "node", m.Name, "state", string(m.State), "verdict", string(verdict), "before", string(before))
	}
	if node, err := nc.view.nodes.Get(m.Name); err == nil && verdict == VerdictStall {
		nc.events.Eventf(node, corev1.EventTypeWarning, "Stalled",
			"The machine answers, but its daemon does not. Its pods keep running, and are replaced after %s.", nc.cfg.StallGrace+nc.cfg.EvictionDelay)
	}
}

// count adds a pod to its node's line, and records an Event if it waits.
func (nc *reconciler) count(now time.Time, line *NodeReport, pod lostPod, j judgement) {
	wait := func(why, next string) {
		line.Waiting, line.Why, line.WaitsUntil = line.Waiting+1, why, earlier(line.WaitsUntil, pod.due)
		if nc.isNew(warning{pod.UID, why}) { // next changes with the time
			nc.events.Eventf(pod.Pod, corev1.EventTypeWarning, "WaitsForNode", "Node %s is lost. The pod waits for it%s: %s.", line.Name, next, why)
		}
	}
	left := pod.due.Sub(now).Round(time.Second)
	switch {
	case pod.action == stay:
		line.Staying++
	case pod.action == awaitFence:
		line.WaitingOnce, line.WhyOnce = line.WaitingOnce+1, j.once.why
		nc.warn(pod.Pod, "WaitsForNode", fmt.Sprintf("Node %s is lost. The pod must not run twice and is not replaced yet: %s", line.Name, j.once.why))
	case isSubstituted(pod.Pod):
		line.Substituted++
	case pod.action == awaitNode:
		wait(j.why, fmt.Sprintf(", for at least %s", left))
	case pod.action == awaitSide:
		wait("only the primary side deletes pods", "")
	case pod.action == evict:
		wait("no substitute can be started", fmt.Sprintf(", and is deleted in %s", left))
	default:
		line.Replacing++
	}
}

// earlier returns the earlier of two times. Zero means never.
func earlier(a, b time.Time) time.Time {
	if a.IsZero() || !b.IsZero() && b.Before(a) {
		return b
	}
	return a
}

// warning is an Event about a pod.
type warning struct {
	pod     types.UID
	message string
}

// warn records an Event, unless the previous pass had the same warning.
func (nc *reconciler) warn(pod *corev1.Pod, reason, message string) {
	if nc.isNew(warning{pod.UID, message}) {
		nc.events.Event(pod, corev1.EventTypeWarning, reason, message)
	}
}

func (nc *reconciler) isNew(w warning) bool {
	nc.warned[w] = true
	return !nc.warnedBefore[w]
}
