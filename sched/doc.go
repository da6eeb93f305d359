// Package sched does the leader's work. It runs upstream's controllers and scheduler, and Moot's
// own controllers. These maintain the endpoints of default/kubernetes, repair the addresses of
// Services, assign addresses to LoadBalancer Services, update Nodes from the cluster membership,
// and add and remove machines. README.md says which file does what.
//
// # Terms
//
// [Run] is one leadership term. It owns the goroutines that it starts and builds all options anew,
// so a process can call it repeatedly, one term at a time. The caller elects the leader. Run
// rejects arguments that enable upstream's leader election or that would let a controller bypass
// the term's API proxy.
//
// All requests of a term reach the API server through that proxy, which listens on a loopback
// address that no other term uses. When the term ends, the proxy is revoked first and its
// connections are reset. After that not even a goroutine that hangs and wakes up later can write to
// the store. Only then are the controllers asked to stop. The proxy also closes by itself when the
// process was paused for longer than Config.MaxPause. [Exits] turns upstream's attempts to exit the
// process into the end of the term.
//
// # Nodes
//
// Config.Nodes reports the state of each member. After every change, the pure function judge
// decides what happens to each node, and nodeController writes the difference. All lasting state is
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
// started, and for some seconds after this process was paused (see [Pauses]).
//
// # Time
//
// Decisions depend on when this node's membership noticed a change. They never depend on a time in
// an object, because the clock that wrote it may have been changed since. Upstream's node
// controller compares Lease renewals, so it is configured to wait forever. The membership reports
// nodes without a kubelet instead.
package sched
