// Package rotation replaces the peer CA and the gossip key on all members, in stages, so that
// members accept each other at all times.
//
// # Data flow
//
// A rotation is one replicated key, /moot/keys/rotation. [Runner.Start] plans it
// ([pki.PlanRotation]) and writes the first stage. On every member, [Runner.Run] writes the stage's
// keys to the key directory, starts using them and confirms that in /moot/keys/taken/NAME. When all
// members have confirmed a stage, the leader writes the next. The stages are: trust the new CA and
// gossip key, use them, drop the old ones. A member that is down blocks the rotation, but not the
// cluster. The rotation continues when the member returns or is removed.
//
// # Full rotations
//
// [Runner.StartFull] also replaces the Kubernetes CAs and the service account key. The stages are
// the same, but members apply each by restarting, one member at a time; see
// docs/adr/0009-full-rotation-restarts.md. Before the last stage the leader waits for clients to
// reload their tokens.
//
// # Machines that join during a rotation
//
// A joining machine gets the keys of the member that admits it, and that member may be one stage
// behind. The machine's member record is written before it gets the keys, so the rotation waits for
// it even before its first start. A member's changes reach the leader in order. When the leader
// sees a member's confirmation, it therefore also sees all machines that got the previous stage's
// keys from that member. This relies on three rules:
//
//   - Confirmations are read before the member records.
//   - A confirmation counts only for the machine that wrote it, not for a later
//     machine with the same name.
//   - A member never returns to an earlier stage, whatever its replica says.
//
// As a result, no member is ever two stages behind another.
//
// # Keys in the record
//
// The keys in the rotation record are encrypted with a key derived from the Kubernetes CA's key,
// which every member has. They are removed when the rotation is done.
//
// # Goroutines
//
// [Runner.Run] runs in the caller's goroutine.
//
// # Limits
//
// Only one rotation can run at a time. A rotation does not protect against an attacker who has the
// old keys: that attacker counts as a member and receives the new ones.
package rotation
