package sched

import "time"

// NodeState is what the membership holds of a node.
type NodeState string

// The states of a node. They have the names the membership gives them.
const (
	NodeAlive      NodeState = "alive"
	NodeSuspect    NodeState = "suspect"    // silent for now; may be back at once
	NodeRestarting NodeState = "restarting" // announced it: until NodeHealth.Until nothing moves
	NodeDead       NodeState = "dead"       // declared dead, or not heard of since this node started
	NodeLeft       NodeState = "left"       // said goodbye, or was removed
)

// NodeHealth is one member as this node's membership sees it.
type NodeHealth struct {
	Name  string // also its Node object's
	State NodeState
	Since time.Time // when State began, by this node's clock
	Until time.Time // the end of an announced restart; zero otherwise
	// Silent, of a suspect or dead member, is since when nothing was heard of it;
	// zero: since State began.
	Silent time.Time

	// Birth tells one run of the member's daemon from the next. What it counts
	// does not matter, only whether it is the same.
	Birth uint64

	// Unheard, of a dead member: this node's daemon has not heard of it since
	// it started itself. It gets time to start as well.
	Unheard bool

	// KubeletDown: the member is there and its kubelet is not. After
	// Config.NodeGrace its node is given up.
	KubeletDown bool
	// kubeletDownSince is when the term first saw that.
	kubeletDownSince time.Time
}

// silentSince is since when pods on the node cannot be reached.
func (m NodeHealth) silentSince() time.Time {
	if m.Silent.IsZero() {
		return m.Since
	}
	return m.Silent
}

// Verdict is what the leader does about a node.
type Verdict string

// The verdicts.
const (
	VerdictKeep    Verdict = "keep"    // healthy: Lease kept fresh, marks taken back
	VerdictDoubt   Verdict = "doubt"   // suspect: kept, its pods taken out of the endpoints
	VerdictWait    Verdict = "wait"    // restarting: kept as it is, given nothing new
	VerdictHold    Verdict = "hold"    // dead with most others: not ready; what may run twice is replaced, the rest waits
	VerdictExpect  Verdict = "expect"  // dead, but that may be wrong for a moment: not ready, all pods wait
	VerdictEvict   Verdict = "evict"   // dead: not ready, all pods move
	VerdictRemove  Verdict = "remove"  // left: Node object, Lease and pods are deleted
	VerdictAbandon Verdict = "abandon" // its kubelet is down: not ready after a while, and then all pods move
)

// Report is what a term is doing about nodes, for people.
type Report struct {
	Term  uint64       `json:"term"`
	Since time.Time    `json:"since"`           // start of the term
	Held  []string     `json:"held,omitempty"`  // nodes lost with most others: see NodeReport.Waiting
	Until time.Time    `json:"until,omitzero"`  // when the first of them need not be waited for any more
	Nodes []NodeReport `json:"nodes,omitempty"` // in order of name
	// Volumes has a line for each pod that waits for a volume on a lost node.
	Volumes []string `json:"volumes,omitempty"`
}

// NodeReport is what a term does about one node.
type NodeReport struct {
	Name    string    `json:"name"`
	Verdict Verdict   `json:"verdict"`
	Since   time.Time `json:"since"` // since when it is treated like this
	// Unready counts its pods taken out of the endpoints, as last looked at.
	Unready int `json:"unready,omitempty"`
	// Replacing counts its pods that are still to be replaced elsewhere.
	Replacing int `json:"replacing,omitempty"`
	// Waiting counts its pods that are not replaced yet, because of Why, until
	// the node is back or WaitsUntil.
	Waiting    int       `json:"waiting,omitempty"`
	Why        string    `json:"why,omitempty"`
	WaitsUntil time.Time `json:"waitsUntil,omitzero"`
	// WaitingOnce counts its pods that must not run twice and stay, because of WhyOnce.
	WaitingOnce int    `json:"waitingOnce,omitempty"`
	WhyOnce     string `json:"whyOnce,omitempty"`
	Error       string `json:"error,omitempty"` // the last thing tried that failed
}
