// Package dns serves the cluster's DNS with CoreDNS, inside the daemon.
//
// Every node answers its own pods. CoreDNS listens on the gateway address of the node's pod
// network, which only the cluster can reach. So it is not an open resolver, and port 53 on the
// node's own addresses stays free. The Service kube-system/kube-dns has no selector. Each node
// maintains its own EndpointSlice for it, and internalTrafficPolicy Local makes the Service proxy
// pick that one.
//
// Data flow: the user's configuration comes from the ConfigMap kube-system/coredns, with snippets
// from kube-system/coredns-custom. [rewrite] adds the listen addresses, the API access and the
// host's nameservers, and removes plugins that open other ports or may end the process. CoreDNS
// then loads the result and keeps its sockets. If a configuration fails to load, the reason is
// logged and the previous one stays. At startup, that is the last one that loaded.
//
// Answers for the cluster's zones pass through [reachabilityFilter]. It removes pods on suspect and
// dead nodes at once, while the EndpointSlices still wait for the leader.
//
// CoreDNS's plugins log through the standard logger. The kubernetes plugin replaces klog's global
// logger at every load; [Config.RestoreKlog] restores it.
//
// [Server.Run] owns the informers, the reload loop and CoreDNS's goroutines, and stops them all.
// CoreDNS has global state, so only one Run may be active in a process.
//
// A Corefile cannot import files of the host.
package dns
