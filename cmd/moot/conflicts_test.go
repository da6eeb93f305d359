package main

import (
	"strings"
	"testing"

	"github.com/mootkube/moot/node/control"
)

func TestPrintConflicts(t *testing.T) {
	word := control.Conflict{Key: "/registry/configmaps/d/c", Path: ".data.word"}
	status := control.Conflict{Key: "/registry/pods/d/p", Path: ".status", Observed: true}
	for name, c := range map[string]struct {
		list []control.Conflict
		all  bool
		want []string // the prefix of each line
	}{
		"none":          {nil, false, []string{"no conflicts"}},
		"only observed": {[]control.Conflict{status, status}, false, []string{"no conflicts", "and 2 that controllers"}},
		"left out":      {[]control.Conflict{status, word}, false, []string{"WRITTEN", "0001-01-01", "and 1 that controllers"}},
		"all":           {[]control.Conflict{status, word}, true, []string{"WRITTEN", "0001-01-01", "0001-01-01"}},
	} {
		var out strings.Builder
		if err := printConflicts(&out, c.list, c.all); err != nil {
			t.Fatal(err)
		}
		lines := strings.Split(strings.TrimSpace(out.String()), "\n")
		if len(lines) != len(c.want) {
			t.Errorf("%s: %q", name, lines)
			continue
		}
		for i := range lines {
			if !strings.HasPrefix(lines[i], c.want[i]) {
				t.Errorf("%s: line %q, want %q", name, lines[i], c.want[i])
			}
		}
	}
}
