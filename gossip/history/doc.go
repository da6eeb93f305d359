// Package history keeps all members that can reach each other on one shared history. The leader
// executes all writes and assigns their revisions. The followers replicate its log.
//
// # Data flow
//
// Package term has the election rules and package store keeps the log. This package implements the
// network protocol, which has three kinds of streams:
//
//   - Queries (query.go). A member asks others for their status. A candidate asks for their
//     promise not to follow an earlier term.
//   - Replication (replication_leader.go, replication_follower.go). The leader sends the entries
//     that a follower lacks and, at least every [Config.Heartbeat], a heartbeat with the confirmed
//     revision. The follower acknowledges the entries on its disk.
//   - Calls (call.go, call_stream.go). A follower forwards its clients' writes, and asks for the
//     confirmed revision before a linearizable read.
//
// A write is confirmed once another member of the term has it on disk and the leader has heard from
// all members within [Config.Lease]. A member promises to follow a new leader only after it has not
// answered the old one for that long. So no member of the term follows another leader while the
// term's leader confirms writes.
//
// A node that is not a member of the term also replicates the log. When it has caught up, the
// leader starts a new term that includes it. A node that cannot reach the leader replicates from
// another follower and forwards its writes through it.
//
// # When a partition heals
//
// The leader that has run longer keeps its history. It merges the other side's changes through
// package exchange. When it has them, the other leader resigns, and that side's members adopt the
// older leader's history. A leader whose term was replaced while it was unreachable always resigns,
// whatever its age.
//
// # Goroutines
//
// [History.Run] runs the loop that decides the next step (step.go) and the goroutines of outgoing
// streams. The caller runs [History.Serve] for each incoming stream.
package history
