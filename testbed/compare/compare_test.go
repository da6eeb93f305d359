package main

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/mootkube/moot/testbed/caller"
)

// at is a time after the fault, in seconds.
func at(seconds float64) time.Time {
	return time.Unix(1000, 0).Add(time.Duration(seconds * float64(time.Second)))
}

func TestRecord(t *testing.T) {
	var r record
	lost := errors.New("lost")
	for _, q := range []struct {
		began float64
		pod   string
		err   error
	}{
		{-1, "gone", nil}, {-0.5, "", lost}, // before the fault
		{0.1, "a", nil}, {2.5, "a", nil}, {0.2, "", lost}, {0.9, "", lost}, {1.5, "b", nil}, {2.1, "c", lost}, {3, "c", nil},
	} {
		r.note(at(q.began), caller.Answer{Pod: q.pod}, q.err)
	}
	requests := r.since(at(0))
	// Of the five requests in seconds 0 and 2 three failed.
	if got, want := troubles(requests, at(0)), (trouble{Seconds: 2, Failed: 0.6, Until: 2100 * time.Millisecond}); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
	for replicas, want := range map[int]time.Time{1: at(0.1), 2: at(1.5), 3: at(3), 4: {}} {
		if got, ok := complete(requests, at(0), replicas); !got.Equal(want) || ok == want.IsZero() {
			t.Errorf("%d replicas had answered at %s, %t, want %s", replicas, got, ok, want)
		}
	}
	if got, _ := complete(requests, at(1), 2); !got.Equal(at(2.5)) {
		t.Errorf("counting only requests sent after one second, two replicas had answered at %s", got)
	}
}

func TestTable(t *testing.T) {
	well := outcome{Trouble: trouble{Seconds: 2, Failed: 0.015}, Complete: 1300 * time.Millisecond, Accepted: 400 * time.Millisecond, Watched: 9 * time.Second}
	ill := outcome{Watched: 120 * time.Second}
	got := table(map[string]result{
		"moot":       {Version: "moot\n1", Date: at(0), Outcomes: []outcome{well, well, well}},
		"kubernetes": {Outcomes: []outcome{well, ill, well}},
		"swarm":      {Outcomes: []outcome{well}}, // the run ended early
	})
	for _, want := range []string{
		"|  | Moot | Kubernetes |\n", "| seconds with failed requests, and their share | 2 s, 2% | 0 s |\n",
		"| a change was accepted after | 0.4 s | not in 120 s |\n", "Moot, 1970-01-01: moot 1\n",
	} {
		if !strings.Contains(got, want) {
			t.Errorf("%q is missing in\n%s", want, got)
		}
	}
	if got := table(nil); got != "" {
		t.Errorf("table without results: %q", got)
	}
}

func TestChoose(t *testing.T) {
	if all, err := choose(nil); err != nil || len(all) != len(systems()) {
		t.Errorf("without names: %d systems, %v", len(all), err)
	}
	if one, err := choose([]string{"swarm"}); err != nil || len(one) != 1 || one[0].name != "swarm" {
		t.Errorf("one name: %v, %v", one, err)
	}
	if _, err := choose([]string{"moot", "nomad"}); err == nil {
		t.Error("an unknown system was accepted")
	}
}
