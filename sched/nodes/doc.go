// Package nodes is the leader's handling of nodes that fail and return, and of their pods. [Run] and
// [RunFiltered] own its goroutines. ../README.md says which file does what.
//
// Config.Nodes reports the state of each member. After every change, the pure function judge
// decides what happens to each node, and reconciler writes the difference. All lasting state is
// in the API objects, so the next leader continues where the last one stopped.
//
//	member         Node object         its pods
//	alive          ready               as their kubelet reports
//	suspect        unchanged           spare replicas leave the endpoints
//	restarting     tainted             unchanged
//	stalled        tainted             unchanged for 50 s; replaced after 350 s
//	dead           not ready           leave the endpoints and are replaced
//	  unconfirmed  not ready, tainted  wait
//	left           deleted             deleted
//
// The pure function fateOf then decides about each pod. Tolerations count from the member's death,
// even if another node led then. The rate is limited so that the remaining nodes keep up.
//
//   - A pod of a ReplicaSet is annotated as an original. Its controller gets filtered objects in
//     which that pod has failed, and starts a substitute. Removing the annotation undoes this.
//   - A pod that must not run twice (package partition) is replaced when the primary component
//     reports its node as fenced.
//   - A pod that cannot run elsewhere stays.
//   - Only the primary side deletes other pods and originals, after Config.EvictionDelay. Upstream's
//     eviction controller does not see the taint of unreachable nodes.
//
// A death is unconfirmed in two cases: for a minute if this node has not seen the member since it
// started, and for some seconds after this process was paused.
//
// # Time
//
// Decisions depend on when this node's membership noticed a change. They never depend on a time in
// an object, because the clock that wrote it may have been changed since. Upstream's node
// controller compares Lease renewals, so it is configured to wait forever. The membership reports
// nodes without a kubelet instead.
package nodes
