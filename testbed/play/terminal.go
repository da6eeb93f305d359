package main

import (
	"fmt"
	"io"
	"strings"

	"github.com/mootkube/moot/node/dashboard"
)

// lines prints the story as plain lines: each event and recovery, and the service's state
// periodically.
type lines struct {
	out    io.Writer
	last   float64
	served int
	failed int
}

const linesEvery = 10 // seconds between lines about the service

func (l *lines) event(e dashboard.Event) { l.say(e.At, "%s", e.Text) }

func (l *lines) recovery(r dashboard.Recovery) {
	_, _ = fmt.Fprintf(l.out, "         %5.1f s later: %s\n", r.Seconds, r.What)
}

func (l *lines) moment(m dashboard.Moment) {
	l.served, l.failed = l.served+m.Load.Served, l.failed+m.Load.Failed
	if m.At-l.last < linesEvery {
		return
	}
	l.say(m.At, "%s; %.0f requests a second, %d failed", nodesLine(m.Nodes), float64(l.served)/(m.At-l.last), l.failed)
	l.last, l.served, l.failed = m.At, 0, 0
}

func (l *lines) say(at float64, format string, args ...any) {
	_, _ = fmt.Fprintf(l.out, "%s  %s\n", clock(at), fmt.Sprintf(format, args...))
}

// nodesLine summarizes all nodes in one line.
func nodesLine(nodes []dashboard.Node) string {
	var all []string
	for _, n := range nodes {
		one := n.Name + " " + string(n.State)
		if n.State == dashboard.On {
			one = fmt.Sprintf("%s %d pods", n.Name, n.Pods)
			if n.Pods == 1 {
				one = n.Name + " 1 pod"
			}
		}
		if n.Leads {
			one += " (leads)"
		}
		all = append(all, one)
	}
	return strings.Join(all, ", ")
}

func clock(at float64) string { return fmt.Sprintf("%02d:%02d", int(at)/60, int(at)%60) }

// screen shows the story full-screen: the cluster's current state and the latest events.
type screen struct {
	out    io.Writer
	size   func() (columns, rows int) // of the terminal
	height int                        // lines that are on the screen
	events []string                   // with their recoveries
	recent []dashboard.Moment
	total  dashboard.Load
}

const (
	shownLines = 20 // of events
	otherLines = 5  // lines other than events and nodes
	rateOver   = 5  // moments
	barWidth   = 20
	fewColumns = 60 // minimum width for a screen
	fewRows    = 20
)

func (s *screen) event(e dashboard.Event) {
	s.add(fmt.Sprintf("%s  %s", clock(e.At), e.Text))
}

func (s *screen) recovery(r dashboard.Recovery) {
	s.add(fmt.Sprintf("       %5.1f s  %s", r.Seconds, r.What))
}

func (s *screen) add(line string) {
	s.events = append(s.events, line)
	s.events = s.events[max(0, len(s.events)-shownLines):]
	s.draw()
}

func (s *screen) moment(m dashboard.Moment) {
	s.total.Served, s.total.Failed = s.total.Served+m.Load.Served, s.total.Failed+m.Load.Failed
	s.recent = append(s.recent, m)
	s.recent = s.recent[max(0, len(s.recent)-rateOver):]
	s.draw()
}

// draw redraws everything in place.
func (s *screen) draw() {
	if len(s.recent) == 0 {
		return
	}
	columns, rows := s.size()
	var b strings.Builder
	if s.height > 0 {
		fmt.Fprintf(&b, "\x1b[%dF\x1b[J", min(s.height, rows-1))
	}
	nodes := s.recent[len(s.recent)-1].Nodes
	for _, n := range nodes {
		role := ""
		if n.Leads {
			role = "leads"
		}
		fmt.Fprintf(&b, "  %-4s %s%-8s\x1b[0m %-6s %2d pods %s\n", n.Name, colour(n.State), n.State, role, n.Pods, strings.Repeat("█", min(n.Pods, barWidth)))
	}
	fmt.Fprintf(&b, "\n%s\n\n", short(fmt.Sprintf("  %.0f requests a second; %d served, %d failed since the start", rate(s.recent), s.total.Served, s.total.Failed), columns))
	events := s.events[max(0, len(s.events)-max(1, rows-len(nodes)-otherLines)):]
	for _, line := range events {
		fmt.Fprintln(&b, short(line, columns))
	}
	s.height = len(nodes) + 3 + len(events)
	_, _ = io.WriteString(s.out, b.String())
}

// rate returns the served requests per second over the moments.
func rate(moments []dashboard.Moment) float64 {
	served := 0
	for _, m := range moments[1:] {
		served += m.Load.Served
	}
	if took := moments[len(moments)-1].At - moments[0].At; took > 0 {
		return float64(served) / took
	}
	return 0
}

// short truncates a line that would wrap.
func short(line string, width int) string {
	if r := []rune(line); len(r) > width {
		return string(r[:max(0, width-1)]) + "…"
	}
	return line
}

func colour(s dashboard.State) string {
	if s == dashboard.On {
		return "\x1b[32m"
	}
	return "\x1b[31m"
}
