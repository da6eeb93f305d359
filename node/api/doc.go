// Package api runs the Kubernetes API server inside the daemon: upstream's kube-apiserver, its
// aggregation layer and its extension API server, on top of the store's etcd API. README.md says
// which file does what.
//
// Data flow: clients, over TLS on the node's port → [Config.Filter] → upstream's handler chain →
// the resource version filter → storage → a unix socket where the store serves the etcd API.
//
// [New] validates the settings and the user's arguments. [Server.Run] builds the server, serves
// until its context ends and owns every goroutine that it starts. [Server.Ready] signals that
// /readyz has returned ok. Upstream registers metrics, feature gates and capabilities for the whole
// process, so a process can run only one Server, once.
//
// All objects are stored as JSON that includes their kind, and custom resource definitions in
// version v1, so that changes can be merged field by field.
//
// Every node runs such a server. Four additions make them act as one cluster:
//
//   - versionfilter.go handles resource versions that are not from this node's history.
//   - uids.go gives an object the same UID when several nodes create it.
//   - leaderwrites.go lets only the leader make the writes that need a single writer.
//     WRITERS.md lists everything that an API server writes on its own.
//   - nodeports.go keeps the node port allocator in sync with the Services of all nodes.
//
// Package admit applies partition policies.
//
// The server rejects arguments that the daemon manages. It also rejects encryption at rest and CBOR
// storage, because ciphertext and unknown encodings cannot be merged.
package api
