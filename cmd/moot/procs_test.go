package main

import (
	"testing"
	"time"
)

func TestProcsFollowWork(t *testing.T) {
	type period struct {
		samples int
		used    processUsage
		delay   time.Duration
	}
	const oneCore = procsSampleEvery
	idle := period{procsIdleSamples, processUsage{allocated: 500 << 10, cpu: oneCore / 20}, time.Millisecond}
	long := period{samples: 1000, used: processUsage{allocated: 50 << 20, cpu: 2 * oneCore}}
	for name, c := range map[string]struct {
		work []period
		want int
	}{
		"starting":                     {nil, 8},
		"idle":                         {[]period{idle}, 1},
		"a short pause":                {[]period{{samples: procsIdleSamples - 1}}, 8},
		"a slow collection while idle": {[]period{idle, {samples: 3, used: processUsage{cpu: oneCore}}}, 1},
		"requests on a busy machine":   {[]period{idle, {samples: 1, used: processUsage{allocated: 8 << 20, cpu: oneCore / 5}}}, 8},
		"computing without allocating": {[]period{idle, {samples: 6, used: processUsage{cpu: oneCore}}}, 8},
		"waiting for a core":           {[]period{idle, {samples: 1, delay: 200 * time.Millisecond}}, 8},
		"waiting for the disk":         {[]period{idle, {samples: 1, used: processUsage{pageFaults: 1}}}, 8},
		"idle again after long work":   {[]period{long, idle, idle}, 1},
	} {
		var pacer procsPacer
		for _, p := range c.work {
			for range p.samples {
				pacer.sample(p.used, p.delay)
			}
		}
		if got := pacer.procs(2, 2); got != c.want {
			t.Errorf("%s: GOMAXPROCS is %d, want %d", name, got, c.want)
		}
	}
}

func TestProcsOfWorkingDaemon(t *testing.T) {
	for _, c := range []struct{ byDefault, cores, want int }{{1, 1, 4}, {2, 2, 8}, {4, 4, 8}, {64, 64, 64}, {2, 64, 2}} {
		if got := new(procsPacer).procs(c.byDefault, c.cores); got != c.want {
			t.Errorf("default %d on %d cores: GOMAXPROCS is %d, want %d", c.byDefault, c.cores, got, c.want)
		}
	}
}
