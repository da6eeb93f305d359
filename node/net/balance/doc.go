// Package balance translates Services and EndpointSlices into frontends for the eBPF data plane
// ([ebpf.Balancer]). Like kube-proxy's modes, it is a proxy.Provider: upstream's trackers report
// changes, and upstream's rules select the endpoints that a node may use (traffic policies,
// topology, termination). [plan] computes the frontends; support for a new Service field starts
// there.
//
// Data flow: the handlers record changes and wake the loop. The loop plans each changed Service
// again and applies the difference from its previous plan, so an update of one backend touches the
// map entries of one Service only. Then the sockets that are connected to removed backends are
// destroyed. Another goroutine follows the host's interfaces and addresses through netlink.
//
// Node-local Services (the API, DNS) go to this node while its daemon serves them, and to other
// nodes otherwise: see [NodeLocalService].
//
// [Proxier.Run] owns the loop and the netlink subscriptions. The caller's informers call the
// handlers. The kernel keeps its state when Run returns. SCTP ports are ignored.
package balance
