// Package sched does the leader's work: it runs upstream's controllers and
// scheduler, keeps the endpoints of the Service default/kubernetes, repairs the
// addresses of Services, gives those of nodes to LoadBalancer Services, brings the Nodes in
// line with the membership, and orders and removes machines if there is a provider, for as
// long as this node leads.
//
// Data flow: everything of one term reaches the API server through the term's
// gate, a listener on a loopback address that only this term ever has. When
// the term ends the gate is cut first: its connections are reset and nothing
// of the term, not even a goroutine that hangs and wakes later, finds a way to
// the store again. Only then are the controllers asked to stop. The gate also
// shuts by itself when the process stood still for longer than Config.MaxPause.
//
// Nodes: Config.Nodes says how each member is. The decision what becomes of
// each is a pure function, judge, looked at again after every change; the
// keeper then writes what is missing. Nothing is kept beside the objects, so
// that the next leader goes on where the last one was.
//
//	member      Node object          its pods
//	alive       ready, open          as their kubelet says
//	suspect     as it is             out of the endpoints at once
//	restarting  closed to new pods   as they are
//	dead        not ready            moved, out of the endpoints
//	  with most not ready, closed    those that may run twice are moved, the others wait
//	  perhaps   not ready, closed    all wait
//	left        deleted              deleted
//
// The leader replaces pods that may run twice itself, those of ReplicaSets, once
// they no longer tolerate the loss of their node: counted from when the member
// died, whoever led then, and at a rate that the nodes which are left can handle.
// All others upstream evicts, as it sees the Node not ready and taints it. To make
// them wait, the leader gives the Node a taint of its own, and upstream's
// eviction, which runs here beside the other controllers, does not see that the
// Node is not ready for as long as it has that taint.
//
// Pods that must not run twice (package partition) are the leader's alone: it replaces them
// when the primary component says that their node is fenced (once.go), and then looks after
// their volumes (volumes.go).
//
// Pods wait when more than half of the members that were there until a moment ago
// are lost: it may be a link that failed. They wait until
// enough members are back, or for Config.BrakeFor. Members given up before do not
// count, so that crashes one after the other are each acted upon, down to the last
// node; and of two nodes, one is not more than half. Perhaps dead is a member not
// heard of since this node started, for a minute, and any for some seconds after
// this process itself stood still: see [Pauses].
//
// Time: what is decided depends on when this node's membership noticed something,
// never on a time in an object, which is by some clock that may have been set
// since. Upstream's node controller compares renewals of Leases; it is told to wait
// for ever, and a node without a kubelet is given up by the membership's word.
//
// [Run] is one term. It owns the goroutines that it starts and builds all
// options afresh, so it can be called again and again in one process, one term
// at a time. [Exits] keeps upstream's calls to end the process to the end of
// the term.
//
// It refuses arguments that would lead a controller past the gate, and leader
// election by upstream's means: who leads is decided outside.
package sched
