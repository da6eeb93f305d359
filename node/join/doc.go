// Package join adds machines to a cluster. It contains the join tokens, the handshake between a
// machine and a member, and the member list.
//
// # Data flow
//
// A [Token] contains a secret and the hash of the key of the cluster's peer CA (the pin). The
// machine ([Dialer]) connects to any member's gossip port with TLS and the ALPN protocol
// [Protocol]. It checks that the member's certificate comes from the pinned CA, and only then sends
// the secret in a [Request]. The member ([Server]) checks the secret, the clock, the versions and
// the [Registry], and writes a member record. It answers with a [Grant]: the cluster's keys and
// settings, the machine's node number and the members' addresses. Otherwise it answers with a
// [Refusal], which both sides log with the same text.
//
// Tokens and member records are replicated keys: /moot/tokens/ID and /moot/members/NAME. A token
// created on one member is valid on all.
//
// # Goroutines
//
// None. [Server.Serve] handles one connection in the caller's goroutine, for at most
// [HandshakeWithin].
//
// # Refusals
//
// A member refuses wrong, expired, revoked and used-up tokens, clocks that are too far apart, names
// and addresses in use, machines of another cluster, and other major versions. Secrets are never
// logged, and the store has only their hashes.
package join
