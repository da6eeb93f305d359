package testbed

import (
	"testing"
	"time"
)

// A delayed node responds later, and partitions and packet loss still apply to it, before and after
// a crash. n2 stays delayed; testDelay returns the process that delays it.
func testDelay(t *testing.T, c *Cluster) process {
	if err := CanDelay(); err != nil {
		t.Skip(err)
	}
	const late, jitter = 60 * time.Millisecond, 10 * time.Millisecond
	// quickest returns the fastest of several round trips from n3 to n2, or zero if all fail.
	quickest := func() (best time.Duration) {
		s, err := c.load()
		if err != nil {
			t.Fatal(err)
		}
		for range 5 {
			began := time.Now()
			ok, err := probe(s.Nodes[2].Init.PID, s.Nodes[1].Addr, time.Second)
			if err != nil {
				t.Fatal(err)
			}
			if took := time.Since(began); ok && (best == 0 || took < best) {
				best = took
			}
		}
		return best
	}
	start := func() process {
		if err := c.Delay(t.Context(), late, jitter, "n2"); err != nil {
			t.Fatal(err)
		}
		s, err := c.load()
		if err != nil {
			t.Fatal(err)
		}
		return s.Nodes[1].Delay.Process
	}
	first := start()
	for range 2 {
		if took := quickest(); took < 2*(late-jitter) {
			t.Errorf("a delayed node answers after %s", took)
		}
		if err := c.Cut(t.Context(), []string{"n2"}, []string{"n3"}); err != nil {
			t.Fatal(err)
		}
		if took := quickest(); took > 0 {
			t.Errorf("a delayed, partitioned node answers after %s", took)
		}
		if err := c.Crash(t.Context(), "n2"); err != nil {
			t.Fatal(err)
		}
		if err := c.Start(t.Context(), "n2"); err != nil {
			t.Fatal(err)
		}
		if err := c.Heal(t.Context()); err != nil {
			t.Fatal(err)
		}
		if took := quickest(); took == 0 || took >= 2*(late-jitter) || first.alive() {
			t.Errorf("after heal a node answers after %s", took)
		}
		first = start()
	}
	if err := c.Lose(t.Context(), 100, "n2"); err != nil {
		t.Fatal(err)
	}
	if took := quickest(); took > 0 {
		t.Errorf("a delayed node whose frames are lost answers after %s", took)
	}
	if err := c.Lose(t.Context(), 0, "n2"); err != nil {
		t.Fatal(err)
	}
	if err := c.Delay(t.Context(), 2*MaxDelay, 0, "n2"); err == nil {
		t.Error("a delay that is too long: no error")
	}
	return first
}
