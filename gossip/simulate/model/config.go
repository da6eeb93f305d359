package model

// Config describes one check.
type Config struct {
	Nodes  int // 2 to 4
	Writes int // number of client writes, at most 4; all change the same object
	// Faults lists the kinds of faults that can happen, in any order. MaxFaults limits their
	// number; 0 means no limit.
	Faults    Fault
	MaxFaults int
	// ConfirmAll makes leaders acknowledge a write once every member of the term has stored it,
	// even if the lease has expired. Writes then need no clocks. Reads still would, so they are not
	// checked.
	ConfirmAll bool
	// FastDiscovery makes nodes notice at once who is reachable again. There are
	// fewer states to explore then.
	FastDiscovery bool
	// Progress also checks from every state that the nodes find a leader again.
	Progress bool
	// Without leaves out one rule of the protocol.
	Without Rule
	// MaxStates ends the check early; 0 means no limit. A million states take about 100 MB.
	MaxStates int
	// Report, if set, is called with the progress after each level of the search.
	Report func(Result)
}

// Fault is a set of kinds of faults.
type Fault uint8

// The kinds of faults.
const (
	LinkFailure          Fault = 1 << iota // a link fails
	RedundantLinkFailure                   // a link fails, but all nodes still reach each other indirectly
	Isolate                                // all links of a node fail at once
	Pause                                  // a node is paused and resumes later; clocks keep running
	Crash                                  // a node loses its memory and restarts later
	Handover                               // a leader steps down
	LostAnswer                             // a candidate does not receive a node's promise
)
