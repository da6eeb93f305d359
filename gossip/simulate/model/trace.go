package model

import (
	"fmt"
	"slices"
	"strings"
)

// trace describes the shortest path to a violation, one line per step.
func (s *search) trace(bad *violation) []string {
	var path []uint64
	for id := s.fingerprint(bad.from); id != 0; id = s.before[id] {
		path = append(path, id)
	}
	slices.Reverse(path)
	at := s.start()
	lines := []string{fmt.Sprintf("%-32s %s", "start", s.describe(&at))}
	for _, id := range path[1:] {
		from, found := at, false
		s.next(&from, func(t *state, by step) {
			if !found && s.fingerprint(t) == id {
				found = true
				at = *t
				lines = append(lines, fmt.Sprintf("%-32s %s", by, s.describe(t)))
			}
		})
	}
	return append(lines, fmt.Sprintf("%-32s %s", bad.by, s.describe(&bad.to)))
}

func (b step) String() string {
	text := fmt.Sprintf("n%d %s", b.i+1, b.action.name)
	switch b.action.target {
	case aNode:
		return fmt.Sprintf("%s n%d", text, b.j+1)
	case aWrite:
		return fmt.Sprintf("%s %c", text, 'a'+b.j)
	}
	return text
}

// describe formats a state as one line. For each node it shows the role, term, members, the nodes
// that it considers dead, and the log.
func (m *model) describe(s *state) string {
	var b strings.Builder
	for i := range m.Nodes {
		n := &s.nodes[i]
		fmt.Fprintf(&b, "n%d %s", i+1, [...]string{running: "", paused: "paused ", down: "down "}[n.status])
		fmt.Fprintf(&b, "%s t%d", [...]string{"follower", "candidate", "leader"}[n.role], s.names[n.promised])
		if n.role != follower {
			fmt.Fprintf(&b, " of%s", n.members.names(m.Nodes))
		}
		if n.dead != 0 {
			fmt.Fprintf(&b, " without%s", n.dead.names(m.Nodes))
		}
		for _, e := range n.log.entries[:n.log.len()] {
			fmt.Fprintf(&b, " %c@t%d", 'a'+e.write(), s.names[e.term()])
			if e.lost() {
				b.WriteString("(lost)")
			}
		}
		b.WriteString("; ")
	}
	for i := range m.Nodes {
		for j := range i {
			if !s.connected(i, j) {
				fmt.Fprintf(&b, "no link n%d-n%d; ", j+1, i+1)
			}
		}
	}
	for w := range m.Writes {
		if s.acked.has(w) {
			fmt.Fprintf(&b, "%c acknowledged; ", 'a'+w)
		}
	}
	return strings.TrimSuffix(b.String(), "; ")
}

func (s set) names(nodes int) string {
	var b strings.Builder
	for i := range nodes {
		if s.has(i) {
			fmt.Fprintf(&b, " n%d", i+1)
		}
	}
	return b.String()
}
