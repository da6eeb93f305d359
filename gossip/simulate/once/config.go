package once

import "github.com/mootkube/moot/gossip/primary"

// Config describes a check. It starts with all nodes in a formed component that node 0 leads.
type Config struct {
	Nodes      int                // 2 to 4
	TieBreaker primary.TieBreaker // leader, witness or none
	Faults     Fault              // the kinds that may happen
	MaxFaults  uint8              // in one run
	Without    Rule               // empty: the whole protocol
	Detail     Detail
}

// Detail is how much of the protocol a check explores. Less detail allows more nodes and faults.
type Detail string

// The levels of detail.
const (
	Full        Detail = "full"
	WholeRounds Detail = "whole rounds" // all members that a request reaches handle it at once
	VotesOnly   Detail = "votes only"   // there are no leases and no identity
)

// Fault is a set of kinds of faults.
type Fault uint16

// The kinds of faults.
const (
	Partition      Fault = 1 << iota
	Reboot               // the machine is off for any time
	Kill                 // of the daemon
	Pause                // the clock keeps running
	Freeze               // a pause with a stopped clock
	PlannedStop          // of the daemon
	Removal              // the machine is turned off and removed; it may join again
	WitnessFailure       // it stops, or loses its disk
	PodExit              // the identity becomes free
	Pinning              // a pod gets the annotation that pins it, or loses it
	Stall                // the daemon stands still, and the leader may renew its fence

	AllFaults = Stall<<1 - 1
)

// Rule is a part of the protocol.
type Rule string

// The rules that a check can leave out.
const (
	Majority       Rule = "a side needs a majority"
	KeepAttempts   Rule = "an attempt lists the earlier components"
	AllAccept      Rule = "all members store the attempt before the first renewal"
	StoreFormed    Rule = "members store that a component has formed"
	ReadWitness    Rule = "the record of the witness counts"
	CompareAndSwap Rule = "the witness replaces only the record that was read"
	NewWitnessID   Rule = "a witness that lost its disk has a new ID"
	NewMemberID    Rule = "a removed machine returns with a new ID"
	AllMayForm     Rule = "all registered members may form a component"
	RemovedCount   Rule = "removed members count while others are missing"
	ConfirmLeases  Rule = "all members confirm the start of a lease"
	IgnoreExpired  Rule = "the fence ignores an expired lease"
	AwaitAbsent    Rule = "grants wait for the leases of absent members"
	ReportHeld     Rule = "the leader learns what members hold"
	RevokeFenced   Rule = "a fenced member kills its pods before it joins"
	ParkLeaving    Rule = "a leaving member is parked"
	ParkDisarmed   Rule = "a disarmed member is parked"
	DisarmLeaving  Rule = "a leaving member disarms its fence"
	ShrinkFirst    Rule = "a leaving member is not in the next component"
	LeaveLast      Rule = "a daemon stops after all know that the component has formed"
	StorePinFirst  Rule = "a member relies on a pin only after it was stored"
	KeepPins       Rule = "the record keeps the pins of lost members"
	ReportPins     Rule = "a member reports a pin for as long as it relies on it"
	PinHeld        Rule = "only a pod that has its identity is pinned"
	DisarmDecider  Rule = "the decider of two members disarms its fence"
	FreezeFirst    Rule = "the fence freezes a pod instead of killing it"
	ConfirmDirect  Rule = "only the leader of a confirmed component renews a fence"
	RenewUnfenced  Rule = "the leader renews no fence that its record counts as fenced"
	AwaitDirect    Rule = "a member is fenced only after its direct lease"
	ListStalled    Rule = "the record lists what a stalled member holds"
	ListLate       Rule = "that list is taken after the lease of its daemon"
	RevokeUnlisted Rule = "a stalled member that holds more than is listed loses its lease"
)

// Property is something that must hold.
type Property string

// The properties. Undisturbed is checked if planned stops are the only faults. Elections and
// ballots are then faster than a lease.
const (
	RunsOnce    Property = "the identity runs on at most one node that is not overdue"
	OnePrimary  Property = "at most one component can confirm leases"
	Undisturbed Property = "a planned stop disturbs no pod"
	Spared      Property = "a fence stops no pod that the other nodes could not replace"
	Resumes     Property = "a fence kills no pod unless a record counts its node as fenced"
	Progress    Property = "after healing, the identity can run in a component of all members"
)
