// Package policy enforces NetworkPolicies for the pods of this node.
//
// Data flow: informers watch policies and, once there is one, pods, namespaces, nodes and the
// endpoints of the cluster's DNS and API. On every change, pure functions (compile.go, tables.go)
// compile them into numbered sets of rules, addresses and ports. Package ebpf writes these for its
// programs on the pods' interfaces, which also work without the daemon.
//
// The CNI plugin waits for this package, so a new pod's policies are enforced before its first
// packet (the client is in node/net/host). A pod in a namespace without policies is answered at
// once.
//
// Where the standard leaves a choice:
//
//   - Pods in the host's network are neither subjects nor peers.
//   - A pod and its own node always reach each other. Other nodes are plain addresses.
//   - A pod always reaches the DNS and API of all daemons.
//   - Open connections end when a change no longer allows them. A connection that a pod
//     opened continues as long as the pod may reach the other side.
//   - Protocols without ports, such as ICMP, pass if a rule names no ports.
//
// Enforcement needs Services served by eBPF: with kube-proxy, the programs would see Service
// addresses instead of pod addresses. In that case, and on a kernel that rejects the programs, each
// policy gets a warning Event.
//
// [Agent.Run] owns the goroutines.
package policy
