// Package gossip joins equal nodes into one cluster. It tracks the members, elects the leader and
// connects the members' stores. DESIGN.md says where to start and explains the protocols.
//
// # Data flow
//
// One port carries all traffic, UDP and TCP (sockets.go). memberlist uses UDP, encrypted with the
// gossip keys. TCP is TLS 1.3 with certificates of the peer CA on both sides, routed by ALPN
// (network.go): moot-gossip to memberlist, moot-store to replication, moot-terms to package
// history, and moot-primary and moot-join to the caller's handlers. serf maintains the membership,
// and its tags carry each member's metadata (tags.go).
//
// Members that share a history copy it from their leader (package history). After a partition
// heals, and with members of an older version, changes are merged instead (package exchange).
// Merging uses the replication streams, which also carry heartbeats (follow.go, serve.go). The
// minimum of all members' version vectors determines which tombstones can be dropped (stable.go).
//
// Missing heartbeats make a peer suspect within a second. This suspicion is local and is never
// gossiped. A member is dead when serf reports it as failed and a direct call or a silent stream
// confirms that (verify.go, view.go). It is only stalled if its machine still answers pings
// (machine.go). The leader is a pure function of the members and their start times (elect.go).
// Members compare uptimes to correct start times that came from a wrong clock (starttime.go).
//
// # Goroutines
//
// [Agent.Run] owns all goroutines: serf and memberlist, the listeners, the membership loop, and
// those of each incoming and outgoing stream. When Run returns, they have ended and the port is
// free.
//
// # Limits
//
// A connection from a non-member is closed, with at most one log line per second. Members of
// another cluster or major version, and a second member with the same name, are refused with an
// error that gives the reason. serf's events and memberlist's broadcasts never carry object data.
package gossip
