// Package once checks the protocol of package primary. It explores every state that two to
// four nodes, a witness and one identity can reach with a given number of faults.
//
// Votes, attempts and grants are decided by the real methods of primary.Record. The leader's
// loop, the member and the fence are modelled. [Rule] lists what a check can leave out,
// [Fault] what can go wrong, and [Property] what must hold.
//
// # Time
//
// There is no clock. One step, the timeout of a node, says that every lease that could start
// from its answers so far has ended. A leader counts an absent node as expired if that has
// happened since each present member last answered in a ballot that involved the node.
//
// A lease that the leader gives directly to a fence ends in a step of its own, and every leader waits
// for that. Reading the fence's clock, confirming and renewing are one step.
//
// A node that is paused during its timeout is overdue. Its pod is the documented exception,
// until its fence acts or it takes a lease that all members have confirmed since.
//
// # Search
//
// [Check] visits the states breadth first in the calling goroutine, so a trace is the shortest.
// It needs about 500 bytes for each state. Ballots are an order rather than numbers, and a new one
// may come anywhere after those that its members know. Repairs do not count as faults.
//
// # Limits
//
// Query, promise and revocation are one step for all members. Attempts and renewals reach each
// member separately, late or never. A pod starts with its grant, and is frozen or dies at once. The network
// has at most two sides. All nodes know the same registered members, none runs an older version,
// and only machines that are off are removed. No pin is given up. The model shows that progress is always possible,
// not that it happens in time.
package once
