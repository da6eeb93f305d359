package model

import (
	"fmt"
	"os"
	"runtime/debug"
	"strings"
	"testing"
	"time"
)

const anyFault = LinkFailure | Isolate | Pause | Crash

// TestProtocol explores the states of two and three nodes that can be checked in seconds.
func TestProtocol(t *testing.T) {
	checkAll(t, []Config{
		{Nodes: 2, Writes: 1, Faults: anyFault | LostAnswer | Handover, Progress: true},
		{Nodes: 2, Writes: 2, Faults: anyFault | LostAnswer | Handover, MaxFaults: 3},
		{Nodes: 3, Writes: 1, Faults: anyFault, MaxFaults: 1, Progress: true},
		{Nodes: 3, Writes: 2, Faults: Pause, MaxFaults: 2, FastDiscovery: true, ConfirmAll: true},
		{Nodes: 4, Faults: RedundantLinkFailure, Progress: true},
	})
}

// long prepares for a check that takes minutes and gigabytes of memory, or skips it.
func long(t *testing.T) {
	if os.Getenv("MOOT_MODEL") == "" {
		t.Skip("MOOT_MODEL is not set: make sim-model")
	}
	percent := debug.SetGCPercent(20) // memory is scarcer than time
	t.Cleanup(func() { debug.SetGCPercent(percent) })
}

// TestProtocolLong explores the states of two to four nodes, 77 million in total.
func TestProtocolLong(t *testing.T) {
	long(t)
	configs := []Config{
		{Nodes: 2, Writes: 2, Faults: anyFault | Handover, Progress: true},
		{Nodes: 3, Writes: 1, Faults: anyFault, MaxFaults: 2, Progress: true},
		{Nodes: 4, Writes: 1, Faults: anyFault, MaxFaults: 1, FastDiscovery: true, Progress: true},
		{Nodes: 3, Writes: 2, Faults: anyFault, MaxFaults: 2, FastDiscovery: true, Progress: true},
		{Nodes: 2, Writes: 3, Faults: anyFault | Handover, Progress: true},
	}
	for i := range configs {
		configs[i].MaxStates = 60_000_000
	}
	checkAll(t, configs)
}

func checkAll(t *testing.T, configs []Config) {
	for _, c := range configs {
		t.Run(name(c), func(t *testing.T) {
			began, told := time.Now(), time.Now()
			c.Report = func(r Result) {
				if time.Since(told) > 30*time.Second {
					told = time.Now()
					t.Logf("%d states within %d steps, %.0f s", r.States, r.Steps, time.Since(began).Seconds())
				}
			}
			r := Check(c)
			if r.Broken != NoProperty {
				t.Fatalf("violated: %v\n%s", r.Broken, strings.Join(r.Trace, "\n"))
			}
			end := "all states"
			if !r.Complete {
				end = "stopped at the limit"
			}
			t.Logf("no violation: %d states within %d steps, %s, %.0f s", r.States, r.Steps, end, time.Since(began).Seconds())
		})
	}
}

func name(c Config) string {
	faults := "any"
	if c.MaxFaults > 0 {
		faults = fmt.Sprint(c.MaxFaults)
	}
	confirm := "one"
	if c.ConfirmAll {
		confirm = "all"
	}
	return fmt.Sprintf("%d nodes, %d writes, %s faults, %s must confirm", c.Nodes, c.Writes, faults, confirm)
}
