// Package etcd serves the etcd v3 gRPC API from a [store.Store]. An unmodified kube-apiserver,
// etcdctl or any other etcd v3 client can use it to access a node's copy of the cluster state.
// DESIGN.md says where to start reading.
//
// # Data flow
//
// A request arrives on a unix socket (mode 0600), is validated by etcd's rules and becomes a call
// of the store. The response carries the store's revision. The open watch streams are this
// package's only state; the store decides what a client reads and in which order. errors.go
// converts store errors to etcd's status errors, so that clients recognise them.
//
// # Goroutines
//
// [Server.Run] owns the accept loop and gRPC's goroutines for connections and requests. A watch
// stream has one goroutine that reads requests, one that triggers progress notifications, and one
// per open watch. A stream's responses are sent under one lock and are not queued here. A client
// that does not read blocks only its own watches, whose events wait in the store's bounded queue.
// All goroutines have ended when Run returns.
//
// # Limits
//
//   - Request size: Config.MaxRequestBytes plus 512 KiB of framing. gRPC rejects a larger
//     request with ResourceExhausted, or the store with "request is too large".
//   - Connections: Config.MaxConnections. Further ones wait to be accepted.
//   - Streams per connection: Config.MaxStreams. HTTP/2 makes the client wait.
//   - Watches per stream: Config.MaxWatches. A further watch is reported as created and
//     cancelled, with the reason.
//   - Operations per transaction: Config.MaxTxnOps, else "too many operations".
//   - Size of a watch response or RangeStream chunk: about 1 MiB, unless a single value is
//     larger. Longer batches are split. That needs no fragment flag, because no two events
//     share a revision.
//
// # Supported methods
//
// KV: Range, RangeStream, Put, DeleteRange, Txn, Compact. Watch: Watch. Lease: LeaseGrant,
// LeaseRevoke, LeaseKeepAlive, LeaseTimeToLive, LeaseLeases. Maintenance: Status, Alarm (listing
// only). Cluster: MemberList. The standard gRPC health service is also served. All other methods
// return Unimplemented with advice on what to do instead (services.go). DESIGN.md has the full
// table.
//
// # Intended differences from etcd
//
//   - Revisions increase but are not consecutive. Each change of a transaction has a separate
//     revision, and the response header carries the last one.
//   - Nested transactions are rejected.
//   - A linearizable read asks the leader, not a quorum, for the newest acknowledged revision
//     and waits until this node has it. During a partition each side has its own leader.
//   - The header revision of a "created" response is where the watch starts: the first event
//     has a higher revision.
package etcd
