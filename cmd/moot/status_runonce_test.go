package main

import (
	"strings"
	"testing"

	"github.com/mootkube/moot/node/control"
)

func TestOnceLinesNameEachPodOnce(t *testing.T) {
	lines := onceLines(&control.RunOnceStatus{Pinned: []string{"ns/a"}, Frozen: []string{"ns/b"}, Stopped: []string{"ns/b", "ns/c"}})
	want := []string{"ns/a: pinned", "ns/b: frozen", "ns/c: stopped"}
	if len(lines) != len(want) {
		t.Fatalf("got %q", lines)
	}
	for i, line := range lines {
		if !strings.HasPrefix(line, want[i]) {
			t.Errorf("got %q, want %q", line, want[i])
		}
	}
}
