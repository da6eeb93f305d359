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
//	member           Node object         its pods
//	alive            ready               as their kubelet reports
//	suspect          unchanged           leave the endpoints at once
//	restarting       tainted             unchanged
//	dead             not ready           leave the endpoints and move
//	  mass failure   not ready, tainted  move if they may run twice, else wait
//	  unconfirmed    not ready, tainted  wait
//	left             deleted             deleted
//
// The leader itself replaces pods that may run twice, such as those of ReplicaSets, when their
// toleration for the lost node has expired. The time counts from the member's death, even if
// another node led then. The rate is limited so that the remaining nodes keep up. Upstream's
// controllers taint the Node that is not ready and evict all other pods. To make these pods wait,
// the leader adds its own taint, and hides upstream's taints from the eviction controller while
// that taint is present.
//
// Only the leader moves pods that must not run twice (package partition). It replaces them when the
// primary component reports their node as fenced, and then deals with their volumes.
//
// # Eviction limit
//
// When more than half of the members are lost at once, the cause may be a failed link. Pods then
// wait until enough members are back, or for Config.EvictionDelay. Members that were given up
// earlier do not count, so consecutive crashes are all handled, down to the last node. One of two
// nodes is not more than half.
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
