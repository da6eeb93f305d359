// Package primary decides which side of a partition may run pods that must not run twice, and which
// node may run each of them. A pod's identity is its namespace and name.
//
// # The primary component
//
// The primary component is the set of members that may run these pods. Each member keeps a [Record]
// on disk and one stream to the leader of the shared history, directly or through another member.
// Whenever the connected members change, the leader starts a ballot:
//
//  1. Promise. All members store that they follow no earlier ballot, and report their records.
//  2. Vote. They must be a majority of every component in the newest record: [Record.Vote].
//     In a tie, the witness stores the proposal first.
//  3. Revoke. A member that the record counts as fenced kills its pods, frozen or not. Other
//     members thaw theirs with the first renewal.
//  4. Accept. All members store the proposal. The component has then formed.
//  5. Renew, twice a second. With the first renewal, a member stores that it has formed.
//
// If a member does not answer, the ballot ends and the next one starts without that member.
//
// # Leases and locks
//
// Each answer carries a reading of the member's clock. After all members have answered once more,
// the leader returns that reading as the start of a lease. This proves that no other component
// existed at that time. The leader's own clock is not involved.
//
// Each answer also lists the identities that the member holds and wants. The leader grants an
// identity that no member holds, unless a lost member may still have a lease. It does not store
// grants, because the next leader learns them from the members. A member whose fence is disarmed is
// parked, and the record lists its identities.
//
// # Stalled members
//
// The leader also pings the fence of each lost member, and returns a reading of that fence's clock
// as a lease in the same way. When the last lease of the member's daemon has ended, the record lists
// what the fence holds, and other identities are granted again. Fences never renew each other.
//
// # Pins
//
// A member asks for a [Pin] on an identity that it holds, which starts a ballot. Once the component
// has formed, the pod needs no lease. The member reports the pin for as long as it relies on it, and
// the record keeps it while the member is away.
//
// None of this state is in the replicated store, so no merge can change it.
//
// # Goroutines
//
// [Agent.Run] has one goroutine for this node as a member, one for it as the leader, and one that
// checks the witness. The leader has one more for each lost member.
// [Agent.Serve] is called for each stream from another member.
package primary
