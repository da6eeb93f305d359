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

// tell logs, reports and records as Events what changed.
func (k *keeper) tell(now time.Time, members []NodeHealth, judged map[string]judgement, lost map[string]lostPods) {
	report := Report{Term: k.report.Term, Since: k.report.Since, Volumes: slices.Sorted(slices.Values(k.strandedLines))}
	report.Held, report.Until = held(judged)
	if len(report.Held) > 0 && !slices.Equal(report.Held, k.report.Held) {
		k.log.Warn("most nodes were lost at once: pods that may run twice are replaced, the others wait for their nodes",
			"nodes", report.Held, "until", report.Until.Format(time.DateTime))
	}
	failed := k.work.failures()
	for _, m := range members {
		j, pods := judged[m.Name], lost[m.Name]
		line, known := k.since[m.Name]
		if !known || line.Verdict != j.verdict {
			if known || j.verdict != VerdictKeep {
				k.log.Info("judged node", "node", m.Name, "state", string(m.State), "verdict", string(j.verdict), "before", string(line.Verdict))
			}
			line = NodeReport{Name: m.Name, Verdict: j.verdict, Since: now}
		}
		line.Unready, line.Error = len(k.view.podsOf(bySilenced, m.Name)), failed[m.Name]
		line.Replacing, line.Waiting, line.Why, line.WaitsUntil = len(pods.replace), len(pods.waiting), "", time.Time{}
		if len(pods.waiting) > 0 {
			line.Why, line.WaitsUntil = j.why, j.until
		}
		if line.WaitingOnce, line.WhyOnce = len(pods.waitingOnce), ""; line.WaitingOnce > 0 {
			line.WhyOnce = j.once.why
		}
		k.since[m.Name] = line
		report.Nodes = append(report.Nodes, line)
	}
	slices.SortFunc(report.Nodes, func(a, b NodeReport) int { return strings.Compare(a.Name, b.Name) })
	if len(k.since) > len(members) { // forgotten ones
		for name := range k.since {
			if _, ok := judged[name]; !ok {
				delete(k.since, name)
				delete(k.leftovers, name)
				delete(k.starting, name)
			}
		}
	}
	k.recordWaits(now, judged, lost)
	if k.cfg.Report != nil && !reflect.DeepEqual(report, k.report) {
		k.cfg.Report(report)
	}
	k.report = report
}

// recordWaits says in an Event of each pod that it waits and why.
func (k *keeper) recordWaits(now time.Time, judged map[string]judgement, lost map[string]lostPods) {
	for name, pods := range lost {
		j := judged[name]
		for _, pod := range pods.waiting {
			if k.isNew(warning{pod: pod.UID}) { // the text changes with the time
				k.events.Eventf(pod, corev1.EventTypeWarning, "WaitsForNode",
					"Node %s is lost. The pod waits for it, and is replaced after %s at the latest: %s.", name, j.until.Sub(now).Round(time.Second), j.why)
			}
		}
		for _, pod := range pods.waitingOnce {
			k.warn(pod, "WaitsForNode", fmt.Sprintf("Node %s is lost. The pod must not run twice and is not replaced yet: %s", name, j.once.why))
		}
	}
}

// warning is an Event about a pod.
type warning struct {
	pod     types.UID
	message string
}

// warn records an Event, unless the last look had the same.
func (k *keeper) warn(pod *corev1.Pod, reason, message string) {
	if k.isNew(warning{pod.UID, message}) {
		k.events.Event(pod, corev1.EventTypeWarning, reason, message)
	}
}

func (k *keeper) isNew(w warning) bool {
	k.told[w] = true
	return !k.toldBefore[w]
}
