package main

import (
	"context"
	"os"
	"runtime"
	"runtime/metrics"
	"syscall"
	"time"
)

const (
	procsSampleEvery = 250 * time.Millisecond
	procsIdleAfter   = 40      // samples in a row without work
	procsWorkBytes   = 6 << 20 // allocated in one sample: more than the kubelet's periodic work
	procsWorkCPU     = 0.5     // share of a core, averaged over about two seconds
	procsCPUWeight   = 1.0 / 8 // of the newest sample in that average
)

// procsPacer chooses GOMAXPROCS from samples of the daemon's work. Its zero value is a working daemon.
//
// An idle daemon gets one thread for Go code, so that its timers do not wake a second one. A
// working daemon gets more threads than a small machine has cores. It does the job of six upstream
// processes, and the kernel shares CPU time by thread. With two threads it falls behind the
// processes that start pods, and stops completely while both wait for a core or for a fork.
type procsPacer struct {
	idleSamples int
	cpu         float64 // moving average, so that one garbage collection does not count as work
}

// sample takes the bytes allocated and the share of a core used since the previous sample. Both
// count: a daemon on a busy machine gets little CPU time, and unpacking an image allocates little.
func (p *procsPacer) sample(allocated uint64, cpu float64) {
	p.cpu += (cpu - p.cpu) * procsCPUWeight
	p.idleSamples = min(p.idleSamples+1, procsIdleAfter)
	if allocated >= procsWorkBytes || p.cpu >= procsWorkCPU {
		p.idleSamples = 0
	}
}

// procs returns GOMAXPROCS for a daemon that may use the given number of cores.
func (p *procsPacer) procs(cores int) int {
	if p.idleSamples == procsIdleAfter {
		return 1
	}
	return max(cores, min(4*cores, 8))
}

// paceProcs adapts GOMAXPROCS to the daemon's work until ctx ends, unless the environment sets it.
func paceProcs(ctx context.Context) {
	if os.Getenv("GOMAXPROCS") != "" {
		return
	}
	cores := runtime.GOMAXPROCS(0)
	defer runtime.SetDefaultGOMAXPROCS()
	tick := time.NewTicker(procsSampleEvery)
	defer tick.Stop()
	var pacer procsPacer
	last := readUsage()
	for {
		runtime.GOMAXPROCS(pacer.procs(cores)) // stops the world only if the value changes
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		now := readUsage()
		pacer.sample(now.allocated-last.allocated, float64(now.cpu-last.cpu)/float64(procsSampleEvery))
		last = now
	}
}

// processUsage is what this process has used since its start.
type processUsage struct {
	allocated uint64 // bytes
	cpu       time.Duration
}

func readUsage() processUsage {
	allocated := []metrics.Sample{{Name: "/gc/heap/allocs:bytes"}}
	metrics.Read(allocated)
	var usage syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &usage) // fails only for invalid arguments
	return processUsage{allocated: allocated[0].Value.Uint64(), cpu: time.Duration(usage.Utime.Nano() + usage.Stime.Nano())}
}
