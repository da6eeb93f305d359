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
	procsIdleSamples = 40 // in a row without work, before the daemon counts as idle

	// A sample shows work if it reaches one of these.
	procsWorkBytes = 6 << 20                // allocated; more than the kubelet's periodic work
	procsWorkCores = 0.5                    // CPU use, averaged over about two seconds
	procsWorkDelay = 100 * time.Millisecond // of the sample's timer

	procsNewestWeight = 1.0 / 8 // of a sample in the average CPU use
)

// processUsage is what this process has used, since its start or since the previous sample.
type processUsage struct {
	allocated  uint64 // bytes
	cpu        time.Duration
	pageFaults int64 // that waited for the disk
}

// procsPacer chooses GOMAXPROCS from samples of the daemon's work. Its zero value is a working daemon.
//
// An idle daemon gets one thread for Go code, so that its timers do not wake a second one.
//
// A working daemon gets more threads than a small machine has cores. It does the job of several
// upstream processes, and the kernel shares CPU time by thread. With one thread per core, the
// daemon falls behind the processes that start pods.
type procsPacer struct {
	idleSamples int
	cores       float64 // moving average of the CPU use, so that one garbage collection is not work
}

// sample takes the usage since the previous sample, and the delay of this one. A daemon that waits
// for a core or for the disk is not idle: with a single thread, each wait would stop its heartbeats.
func (p *procsPacer) sample(used processUsage, delay time.Duration) {
	p.cores += (float64(used.cpu)/float64(procsSampleEvery) - p.cores) * procsNewestWeight
	p.idleSamples = min(p.idleSamples+1, procsIdleSamples)
	working := used.allocated >= procsWorkBytes || p.cores >= procsWorkCores
	stalled := used.pageFaults > 0 || delay >= procsWorkDelay
	if working || stalled {
		p.idleSamples = 0
	}
}

// procs returns GOMAXPROCS, given Go's default for it and the number of cores. That default is at
// least 2, so it does not reveal a CPU quota on a machine with two cores.
func (p *procsPacer) procs(byDefault, cores int) int {
	switch {
	case p.idleSamples == procsIdleSamples:
		return 1
	case byDefault < cores: // more threads would only use up the CPU quota sooner
		return byDefault
	default:
		return max(cores, min(4*cores, 8))
	}
}

// paceProcs adapts GOMAXPROCS to the daemon's work until ctx ends, unless the environment sets it.
func paceProcs(ctx context.Context) {
	if os.Getenv("GOMAXPROCS") != "" {
		return
	}
	byDefault := runtime.GOMAXPROCS(0)
	defer runtime.SetDefaultGOMAXPROCS()
	tick := time.NewTicker(procsSampleEvery)
	defer tick.Stop()
	var pacer procsPacer
	last := readUsage()
	for {
		runtime.GOMAXPROCS(pacer.procs(byDefault, runtime.NumCPU())) // stops the world only for a new value
		select {
		case <-ctx.Done():
			return
		case due := <-tick.C:
			now := readUsage()
			pacer.sample(now.since(last), time.Since(due))
			last = now
		}
	}
}

func readUsage() processUsage {
	allocated := []metrics.Sample{{Name: "/gc/heap/allocs:bytes"}}
	metrics.Read(allocated)
	var usage syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &usage) // fails only for invalid arguments
	return processUsage{
		allocated:  allocated[0].Value.Uint64(),
		cpu:        time.Duration(usage.Utime.Nano() + usage.Stime.Nano()),
		pageFaults: usage.Majflt,
	}
}

func (u processUsage) since(before processUsage) processUsage {
	return processUsage{allocated: u.allocated - before.allocated, cpu: u.cpu - before.cpu, pageFaults: u.pageFaults - before.pageFaults}
}
