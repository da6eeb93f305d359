package sched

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
func (nc *nodeController) publish(now time.Time, members []NodeHealth, judged map[string]judgement, lost map[string]lostPods) {
	report := Report{Term: nc.report.Term, Since: nc.report.Since, Volumes: slices.Sorted(slices.Values(nc.strandedLines))}
	report.Held, report.Until = massFailureNodes(judged)
	if len(report.Held) > 0 && !slices.Equal(report.Held, nc.report.Held) {
		nc.log.Warn("most nodes were lost at once: pods that may run twice are replaced, the others wait for their nodes",
			"nodes", report.Held, "until", report.Until.Format(time.DateTime))
	}
	failed := nc.work.failures()
	for _, m := range members {
		j, pods := judged[m.Name], lost[m.Name]
		line, known := nc.since[m.Name]
		if !known || line.Verdict != j.verdict {
			if known || j.verdict != VerdictKeep {
				nc.log.Info("judged node", "node", m.Name, "state", string(m.State), "verdict", string(j.verdict), "before", string(line.Verdict))
			}
			line = NodeReport{Name: m.Name, Verdict: j.verdict, Since: now}
		}
		line.Unready, line.Error = len(nc.view.podsOf(byMarkedUnready, m.Name)), failed[m.Name]
		line.Replacing, line.Waiting, line.Why, line.WaitsUntil = len(pods.replace), len(pods.waiting), "", time.Time{}
		if len(pods.waiting) > 0 {
			line.Why, line.WaitsUntil = j.why, j.until
		}
		if line.WaitingOnce, line.WhyOnce = len(pods.waitingOnce), ""; line.WaitingOnce > 0 {
			line.WhyOnce = j.once.why
		}
		nc.since[m.Name] = line
		report.Nodes = append(report.Nodes, line)
	}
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
	nc.recordWaits(now, judged, lost)
	if nc.cfg.Report != nil && !reflect.DeepEqual(report, nc.report) {
		nc.cfg.Report(report)
	}
	nc.report = report
}

// recordWaits records an Event with the reason on each waiting pod.
func (nc *nodeController) recordWaits(now time.Time, judged map[string]judgement, lost map[string]lostPods) {
	for name, pods := range lost {
		j := judged[name]
		for _, pod := range pods.waiting {
			if nc.isNew(warning{pod: pod.UID}) { // the text changes with the time
				nc.events.Eventf(pod, corev1.EventTypeWarning, "WaitsForNode",
					"Node %s is lost. The pod waits for it, and is replaced after %s at the latest: %s.", name, j.until.Sub(now).Round(time.Second), j.why)
			}
		}
		for _, pod := range pods.waitingOnce {
			nc.warn(pod, "WaitsForNode", fmt.Sprintf("Node %s is lost. The pod must not run twice and is not replaced yet: %s", name, j.once.why))
		}
	}
}

// warning is an Event about a pod.
type warning struct {
	pod     types.UID
	message string
}

// warn records an Event, unless the previous pass had the same warning.
func (nc *nodeController) warn(pod *corev1.Pod, reason, message string) {
	if nc.isNew(warning{pod.UID, message}) {
		nc.events.Event(pod, corev1.EventTypeWarning, reason, message)
	}
}

func (nc *nodeController) isNew(w warning) bool {
	nc.warned[w] = true
	return !nc.warnedBefore[w]
}
