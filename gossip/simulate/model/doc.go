// Package model checks the protocol by which members agree on a leader and on one
// log. It explores every state that two to four nodes can reach while links fail
// and heal, nodes pause, crash and restart, and messages are late or lost.
//
// # Protocol
//
// Each side of a partition has a leader, a term and a fixed member set.
// When the set of live members changes, the oldest of them becomes a candidate:
// it collects promises, merges the members' logs, and opens the next term. A
// leader acknowledges a write once another member has stored it and its lease on
// all members still runs. The constants of type Rule list the rules.
//
// # Properties
//
//   - Durable: a member never replaces its log by one that lacks an acknowledged
//     write, and after all faults are repaired every node has every such write.
//   - OneWinner: of several writes that replace the same version of an object, one
//     is acknowledged. Partitions that do not know of each other may each have one.
//   - OneLeader: two leaders that may answer have no member in common.
//   - FreshReads: a leader that may answer has all acknowledged writes that its
//     members have. So its reads are current.
//   - TailsLose: a write that was never acknowledged does not undo a later one that
//     was. Only a crashed or paused leader had the former, at the end of its log.
//   - PartitionsCompete: a write that was acknowledged on another side of a partition is
//     never mistaken for such a tail.
//   - Together: nodes that reach each other, if only through others, have one leader.
//   - Progress: from every state the nodes find a leader again without help, in each
//     side of the current partition, and in the whole cluster once it has healed.
//
// # Search
//
// The state of a check is small and exact: what each node has on disk and in
// memory, which links work, and what clients were told. There is no clock. A
// member waits for the failure-detection time before it follows another leader,
// and the lease is as long, so the order of events says whether a lease still
// runs. A candidate may not know of the newest terms, so its own may come anywhere
// after the one that it has promised. Terms are an order rather than numbers, and
// nodes are numbered by age, so neither terms nor restarts need a limit.
//
// Check visits the states breadth first, so the trace of a violation is the
// shortest. It runs in the calling goroutine. It keeps 30 to 50 bytes for each state
// that it has seen, and those that it has yet to explore in full (232 bytes).
//
// A candidate may go on without a node that does not answer. That needs no step of
// its own: the same happens after a link has failed for a moment.
//
// # Limits
//
// A member adopts a merged log atomically. So an implementation must keep a
// member's own branch until it has all of the leader's log up to the merge.
//
// All writes change one object. Clocks run on while a node is paused: two nodes
// that are paused together with their clocks stopped may break OneLeader and
// OneWinner, the latter not with Config.ConfirmAll. The model shows that progress is
// always possible, not that it is fast.
package model
