// Package primary decides which side of a partition may run workloads that must not
// run twice, and which node may run each of their identities.
//
// # The primary component
//
// Each member keeps a [Record] on disk and one stream to the leader of the shared history,
// directly or through another member. Whenever the connected members change, the leader
// starts a term:
//
//  1. Promise. All store that they follow no earlier term, and report their records.
//  2. Vote. They must be a majority of every component in the newest record: [Record.Vote].
//     In a tie, the witness stores the attempt first.
//  3. Revoke. A member that the record counts as fenced stops what it still runs.
//  4. Accept. All store the attempt. The component has then formed.
//  5. Renew, twice a second. With the first renewal a member stores that it has formed.
//
// If a member does not answer, the term ends and the next one starts without it.
//
// # Leases and locks
//
// Each answer carries the member's clock. The leader returns that reading as the start of a
// lease after all members have answered once more, so no other component existed at that
// time. The leader's own clock plays no part in this.
//
// Each answer also lists the identities that the member holds and wants. The leader grants
// one that nobody holds, unless a lost member may still have a lease. It stores nothing
// about them: the next leader learns the same from the members. A member whose fence is
// disarmed is parked, and the record lists its identities.
//
// Nothing here is in the replicated store, so no merge can change it.
//
// # Goroutines
//
// [Agent.Run] has one for this node as a member, one for it as the leader, and one that
// checks the witness. [Agent.Serve] is called with each stream of another member.
package primary
