package main

import (
	"fmt"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/mootkube/moot/node/dashboard"
)

// The output must always fit on the screen, or it could not be redrawn in place.
func TestScreenFits(t *testing.T) {
	const columns, rows = fewColumns, fewRows
	var out strings.Builder
	s := &screen{out: &out, size: func() (int, int) { return columns, rows }}
	for i := range 40 {
		m := dashboard.Moment{At: float64(i), Load: &dashboard.Load{Served: 1 << 40, Failed: 1 << 30}}
		for n := range 5 {
			m.Nodes = append(m.Nodes, dashboard.Node{Name: fmt.Sprintf("n%d", n+1), State: dashboard.Paused, Leads: true, Pods: 100})
		}
		out.Reset()
		s.moment(m)
		s.event(dashboard.Event{At: float64(i), Text: strings.Repeat("long ", 30)})
		last := out.String()[strings.LastIndex(out.String(), "\x1b[J")+len("\x1b[J"):]
		lines := strings.Split(strings.TrimSuffix(last, "\n"), "\n")
		if len(lines) >= rows || len(lines) != s.height {
			t.Fatalf("%d lines on a screen of %d rows, recorded as %d", len(lines), rows, s.height)
		}
		for _, line := range lines {
			if plain := strings.NewReplacer("\x1b[31m", "", "\x1b[32m", "", "\x1b[0m", "").Replace(line); utf8.RuneCountInString(plain) > columns {
				t.Fatalf("a line has more than %d characters: %q", columns, plain)
			}
		}
	}
}
