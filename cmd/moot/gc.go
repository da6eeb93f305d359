package main

import (
	"context"
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"time"

	"github.com/mootkube/moot/gossip/wake"
	"github.com/mootkube/moot/node/preflight"
)

// activity is how much the daemon allocates. An idle daemon should be small, and a busy
// one should not spend its CPU time on garbage collection.
type activity int

const (
	// activityStarting keeps the heap as tight as an idle one. Most objects that live forever are
	// allocated at startup. In a larger heap they are spread over pages that can never be
	// returned, which costs 50 MB.
	activityStarting activity = iota
	activityIdle
	activityNormal
	activityBusy
)

// GOGC for each activity.
const (
	gcIdle   = 20
	gcNormal = 50
	gcBusy   = 100
)

const (
	gcSampleEvery = time.Second
	gcQuietAfter  = 10        // samples without much work before the activity goes down
	gcBusyCycles  = 2         // collections in one sample that make the daemon busy
	gcActiveBytes = 32 << 20  // allocated in gcQuietAfter samples: more than an idle daemon does
	gcBurstBytes  = 8 << 20   // allocated within one sample: the same
	gcStartBytes  = 500 << 20 // allocated until all components run
	gcStartHeap   = 40 << 20  // a smaller heap would only need more collections
)

// gcPacer derives the activity from samples of the runtime's counters.
type gcPacer struct {
	activity activity
	// Sums since the last reset.
	samples           int
	cycles, allocated uint64
}

// sample takes the collections and the allocated bytes since the previous sample.
func (p *gcPacer) sample(cycles, allocated uint64) {
	p.samples++
	p.cycles += cycles
	p.allocated += allocated
	switch {
	case p.activity == activityStarting:
		if p.allocated >= gcStartBytes {
			*p = gcPacer{activity: activityNormal}
		}
	case p.activity == activityIdle && p.allocated >= gcActiveBytes:
		*p = gcPacer{activity: activityNormal}
	case p.activity != activityIdle && cycles >= gcBusyCycles:
		*p = gcPacer{activity: activityBusy}
	case p.samples < gcQuietAfter:
	case p.allocated < gcActiveBytes:
		*p = gcPacer{activity: activityIdle}
	case p.activity == activityBusy && p.cycles >= gcBusyCycles:
		*p = gcPacer{activity: activityBusy}
	default:
		*p = gcPacer{activity: activityNormal}
	}
}

// collected takes the bytes allocated since the previous sample, after a collection. Work
// that arrives at an idle daemon should cause one early collection, not several.
func (p *gcPacer) collected(allocated uint64) {
	if p.activity == activityIdle && allocated >= gcBurstBytes {
		*p = gcPacer{activity: activityNormal}
	}
}

// percent returns GOGC for a live heap on a machine with the given memory, both in
// bytes. Being busy may take another eighth of the memory at most.
func (p *gcPacer) percent(live, memory uint64) int {
	switch p.activity {
	case activityStarting:
		return max(gcIdle, int(gcStartHeap*100/max(live, 4<<20))-100)
	case activityIdle:
		return gcIdle
	case activityBusy:
		return min(gcBusy, gcNormal+int(memory/8*100/max(live, 1)))
	default:
		return gcNormal
	}
}

// paceGC adapts GOGC to the activity until ctx ends, unless the environment sets it.
func paceGC(ctx context.Context) {
	if os.Getenv("GOGC") != "" {
		return
	}
	memory := preflight.MemoryBytes()
	samples := []metrics.Sample{{Name: "/gc/cycles/automatic:gc-cycles"}, {Name: "/gc/heap/allocs:bytes"}, {Name: "/gc/heap/live:bytes"}}
	read := func() (cycles, allocated, live uint64) {
		metrics.Read(samples)
		return samples[0].Value.Uint64(), samples[1].Value.Uint64(), samples[2].Value.Uint64()
	}
	var pacer gcPacer
	current := gcNormal
	debug.SetGCPercent(current)
	lastCycles, lastAllocated, _ := read()
	tick := time.NewTicker(gcSampleEvery)
	defer tick.Stop()
	collections := wake.New()
	notifyOfGC(ctx, collections)
	for {
		ticked := false
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			ticked = true
		case <-collections:
		}
		cycles, allocated, live := read()
		if ticked {
			pacer.sample(cycles-lastCycles, allocated-lastAllocated)
			lastCycles, lastAllocated = cycles, allocated
		} else {
			pacer.collected(allocated - lastAllocated)
		}
		// Each change stops the world, and a busy heap moves all the time: skip small steps.
		want := pacer.percent(live, memory)
		if want >= current-current/10 && want <= current+current/10 {
			continue
		}
		current = want
		debug.SetGCPercent(current)
		if pacer.activity == activityIdle {
			debug.FreeOSMemory() // the runtime would take minutes to return it
		}
	}
}

// notifyOfGC signals after each collection until ctx ends, without blocking.
func notifyOfGC(ctx context.Context, signal wake.Signal) {
	runtime.AddCleanup(new(*int), func(struct{}) { // tiny objects without pointers may never be freed
		signal.Fire()
		if ctx.Err() == nil {
			notifyOfGC(ctx, signal)
		}
	}, struct{}{})
}
