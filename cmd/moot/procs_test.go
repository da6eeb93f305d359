package main

import "testing"

func TestProcsFollowWork(t *testing.T) {
	type stretch struct {
		samples   int
		allocated uint64
		cpu       float64
	}
	idle := stretch{procsIdleAfter, 500 << 10, 0.05}
	for name, c := range map[string]struct {
		work []stretch
		want int
	}{
		"starting":                         {nil, 8},
		"idle":                             {[]stretch{idle}, 1},
		"a short pause":                    {[]stretch{{procsIdleAfter - 1, 0, 0}}, 8},
		"a slow collection while idle":     {[]stretch{idle, {3, 500 << 10, 1}}, 1},
		"requests on a busy machine":       {[]stretch{idle, {1, 8 << 20, 0.2}}, 8},
		"computing without allocating":     {[]stretch{idle, {6, 0, 1}}, 8},
		"idle again after a long workload": {[]stretch{{1000, 50 << 20, 2}, idle, idle}, 1},
	} {
		var pacer procsPacer
		for _, s := range c.work {
			for range s.samples {
				pacer.sample(s.allocated, s.cpu)
			}
		}
		if got := pacer.procs(2); got != c.want {
			t.Errorf("%s: GOMAXPROCS is %d, want %d", name, got, c.want)
		}
	}
}

func TestWorkingDaemonUsesAllCores(t *testing.T) {
	for cores, want := range map[int]int{1: 4, 2: 8, 4: 8, 64: 64} {
		if got := new(procsPacer).procs(cores); got != want {
			t.Errorf("%d cores: GOMAXPROCS is %d, want %d", cores, got, want)
		}
	}
}
