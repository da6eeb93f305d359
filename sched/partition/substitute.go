package partition

// Annotations about the replacement of pods that may run twice. Each holds the name of a lost node.
const (
	// Substituted marks an original: a pod on a lost node that its owner no longer counts, so that
	// it starts a substitute.
	Substituted = "moot.local/substituted"
	// SubstituteFor marks a substitute whose original still exists. A substitute must not push out
	// other pods.
	SubstituteFor = "moot.local/substitute-for"
	// Ending marks a substitute that its owner no longer counts. It serves until all nodes know of
	// other endpoints, and then the leader deletes it.
	Ending = "moot.local/substitute-ends"
	// MovedFrom replaces SubstituteFor when the original is gone. The pod is then an ordinary
	// replica, but it may be moved again when nodes return.
	MovedFrom = "moot.local/moved-from"
)

// TaintShuttingDown is the key of the NoSchedule taint that a node puts on itself while its machine
// shuts down. Its pods get substitutes at once. The node removes the taint at its next start.
const TaintShuttingDown = "moot.local/shutting-down"
