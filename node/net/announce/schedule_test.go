package announce

import (
	"fmt"
	"net/netip"
	"testing"
	"time"
)

func TestSchedule(t *testing.T) {
	start, a := time.Now(), netip.MustParseAddr("192.0.2.50")
	s := schedule{}
	// run follows the schedule for a while and returns when it announced, in seconds.
	run := func(from, to time.Duration) (out []float64) {
		for now := from; now <= to; now += 100 * time.Millisecond {
			if addresses, _ := s.due(start.Add(now)); len(addresses) > 0 {
				out = append(out, now.Seconds())
			}
		}
		return out
	}
	check := func(what string, got []float64, want string) {
		t.Helper()
		if fmt.Sprint(got) != want {
			t.Errorf("%s: announced after %v s, want %s", what, got, want)
		}
	}
	chosen := func(node, from string) map[netip.Addr]choice { return map[netip.Addr]choice{a: {node, from}} }

	if added, removed := s.follow("n1", chosen("n1", "n1 n2"), start); len(added) != 1 || len(removed) != 0 {
		t.Errorf("added %v, removed %v", added, removed)
	}
	check("new", run(0, 10*time.Second), "[0 0.1 1 2 4]")
	s.follow("n1", chosen("n1", "n1 n2"), start.Add(10*time.Second))
	check("the same", run(10*time.Second, 20*time.Second), "[]")
	s.follow("n1", chosen("n1", "n1 n2 n3"), start.Add(20*time.Second))
	check("a partition has healed", run(20*time.Second, 30*time.Second), "[20 20.1 21 22 24]")

	s.contest(a, start.Add(30*time.Second))
	s.contest(a, start.Add(31*time.Second))
	check("another has announced it", run(30*time.Second, 40*time.Second), "[33]")
	s.contest(a, start.Add(40*time.Second))
	check("again", run(40*time.Second, 50*time.Second), "[46]")
	for i := range 100 {
		s.contest(a, start.Add(time.Duration(50+i)*time.Second))
	}
	check("again and again", run(150*time.Second, 150*time.Second+time.Minute), "[150]")

	if added, removed := s.follow("n1", chosen("n2", "n1 n2 n3"), start.Add(time.Hour)); len(added) != 0 || len(removed) != 1 {
		t.Errorf("added %v, removed %v", added, removed)
	}
	s.contest(a, start.Add(time.Hour))
	check("gone", run(time.Hour, time.Hour+time.Minute), "[]")
}
