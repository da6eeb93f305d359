package nodes

import "time"

// State is a node's state according to the cluster membership.
type State string

// The states of a node. The values match those of the membership.
const (
	Alive      State = "alive"
	Suspect    State = "suspect"    // not answering; may be back at once
	Restarting State = "restarting" // announced a restart; no pods move before Health.Until
	Stalled    State = "stalled"    // its machine answers, but its daemon does not
	Dead       State = "dead"       // declared dead, or not seen since this node started
	Left       State = "left"       // left the cluster or was removed
)

// Health is one member as this node's membership sees it.
type Health struct {
	Name  string // also the name of its Node object
	State State
	Since time.Time // when State began, by this node's clock
	Until time.Time // the end of an announced restart; zero otherwise
	// Silent is when a suspect, stalled or dead member stopped answering. Zero means Since.
	Silent time.Time

	// StartTime identifies one run of the member's daemon. It is only compared for equality.
	StartTime uint64

	// Unheard is set for a dead member that this daemon has not seen since it started. The member
	// may be starting too, so it gets extra time.
	Unheard bool

	// Merging is set if the member does not copy this leader's history, so its API may be behind.
	Merging bool

	// KubeletDown is set if the member is alive but its kubelet is not running. Its Node is marked
	// as lost after Config.NodeGrace.
	KubeletDown bool
	// When this tenure first saw KubeletDown, a Node that reports not ready, and a Node that shuts
	// down. Each is zero while that is not the case.
	kubeletDownSince, notReadySince, shutdownSince time.Time
}

// silentSince returns when the node's pods became unreachable.
func (m Health) silentSince() time.Time {
	if m.Silent.IsZero() {
		return m.Since
	}
	return m.Silent
}

// Verdict is what the leader does about a node.
type Verdict string

// The verdicts.
const (
	VerdictKeep    Verdict = "keep"    // alive: renew its Lease, undo the leader's changes
	VerdictSuspect Verdict = "doubt"   // suspect: remove spare replicas from the endpoints
	VerdictWait    Verdict = "wait"    // restarting: keep its pods, schedule no new ones
	VerdictStall   Verdict = "stall"   // stalled: likewise, for as long as Kubernetes waits for a silent kubelet
	VerdictExpect  Verdict = "expect"  // death is unconfirmed: not ready, all pods wait
	VerdictEvict   Verdict = "evict"   // dead: not ready, its pods are replaced
	VerdictRemove  Verdict = "remove"  // left: Node object, Lease and pods are deleted
	VerdictAbandon Verdict = "abandon" // its kubelet is down: not ready after a while, and then its pods are replaced
)

// Report describes what a tenure is doing about nodes. It is shown to users.
type Report struct {
	Tenure uint64       `json:"term"`
	Since  time.Time    `json:"since"`           // start of the tenure
	Held   []string     `json:"held,omitempty"`  // lost nodes whose pods wait; see NodeReport.Waiting
	Until  time.Time    `json:"until,omitzero"`  // when the first of their waits ends
	Nodes  []NodeReport `json:"nodes,omitempty"` // in order of name
	// Volumes has a line for each pod that waits for a volume on a lost node.
	Volumes []string `json:"volumes,omitempty"`
}

// NodeReport is what a tenure does about one node.
type NodeReport struct {
	Name    string    `json:"name"`
	Verdict Verdict   `json:"verdict"`
	Since   time.Time `json:"since"` // when the verdict was reached
	// Unready counts the node's pods that the leader removed from the endpoints.
	Unready int `json:"unready,omitempty"`
	// Replacing counts its pods that are still to be replaced elsewhere.
	Replacing int `json:"replacing,omitempty"`
	// Substituted counts its pods that have a substitute, and Staying those that cannot run elsewhere.
	Substituted int `json:"substituted,omitempty"`
	Staying     int `json:"staying,omitempty"`
	// Waiting counts the pods that wait until the node is back, or until WaitsUntil if that is set.
	// Why is the reason.
	Waiting    int       `json:"waiting,omitempty"`
	Why        string    `json:"why,omitempty"`
	WaitsUntil time.Time `json:"waitsUntil,omitzero"`
	// WaitingOnce counts its pods that must not run twice and stay, because of WhyOnce.
	WaitingOnce int    `json:"waitingOnce,omitempty"`
	WhyOnce     string `json:"whyOnce,omitempty"`
	Error       string `json:"error,omitempty"` // the last failed action
}
