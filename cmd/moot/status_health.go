package main

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/mootkube/moot/node/control"
	"github.com/mootkube/moot/node/health"
)

// healthLines returns the verdict, and two lines for each problem.
func healthLines(s control.Status, now time.Time) []string {
	summary := fmt.Sprintf("%s is ready, and %d of %d members are live", s.Node, liveMembers(s), len(s.Members))
	switch n := len(s.Conditions); {
	case s.Health == health.Starting:
		summary = s.Node + " is not ready yet"
	case n == 1:
		summary = "1 problem needs attention"
	case n > 1:
		summary = fmt.Sprintf("%d problems need attention", n)
	}
	lines := []string{fmt.Sprintf("%s: %s", s.Health, summary)}
	for _, c := range s.Conditions {
		about := ""
		if !c.Since.IsZero() {
			about = fmt.Sprintf(" (%s, for %s)", c.Code, max(0, now.Sub(c.Since)).Round(time.Second))
		}
		if lines = append(lines, fmt.Sprintf("%-8s %s%s", c.Severity, c.Message, about)); c.Remedy != "" {
			lines = append(lines, "         to fix it: "+c.Remedy)
		}
	}
	return lines
}

func liveMembers(s control.Status) (live int) {
	for i := range s.Members {
		if s.Members[i].Live() {
			live++
		}
	}
	return live
}

// judgeOlderDaemon adds conditions without codes to the status of a daemon that still runs version 0.2.
func judgeOlderDaemon(s *control.Status) {
	texts := slices.Concat(s.Degraded, s.Warnings, []string{s.Advice})
	for i := range s.Members {
		switch m := &s.Members[i]; {
		case m.Differs:
			s.Conditions = append(s.Conditions, health.New(health.ReplicasDiffer, m.Name, m.Name+" has applied the same changes but has different content"))
		case m.State == "dead":
			texts = append(texts, strings.TrimSuffix(m.Name+" does not answer: "+m.Error, ": "))
		case m.State == "alive" && m.Error != "":
			texts = append(texts, m.Name+" does not replicate with this node: "+m.Error)
		case m.Live() && m.ClocksApart():
			texts = append(texts, fmt.Sprintf("%s has a clock that differs from this node's by %s", m.Name, m.ClockOffset.Abs().Round(time.Second)))
		}
	}
	for _, text := range slices.DeleteFunc(texts, func(text string) bool { return text == "" }) {
		s.Conditions = append(s.Conditions, health.Condition{Severity: health.Warning, Message: text})
	}
	if s.Health = health.Verdict(s.Conditions); !s.Ready && len(s.Degraded) == 0 {
		s.Health = health.Starting
	}
}
