// Package announce announces the pool addresses of LoadBalancer Services on the node's networks,
// with ARP and neighbour discovery (NDP).
//
// Each node has its own pool, the setting load-balancer-pool, and publishes it in an annotation of
// its Node. Services get addresses from the union of all pools (sched/loadbalancer), and a node
// announces only addresses from its own. So the pool does not depend on the leader, nodes with
// different settings do not undo each other's work, and machines at another site, where the
// addresses mean nothing, announce none of them.
//
// Data flow: [choose] computes which node announces which address, from informers for Nodes,
// Services and EndpointSlices and from this node's view of the members. There is no coordination:
// nodes with the same view make the same choice. While views differ, as in a partition, two nodes
// may announce an address, and both serve it. When the candidates change, the chosen node announces
// again.
//
// A new daemon becomes a candidate once it serves Services. It writes its start time into another
// annotation, and counts as soon as that matches the start time that the members know.
//
// The addresses are not assigned to any interface. Packet sockets answer for them, and the data
// plane takes their packets before the kernel routes them. So nothing is left when the daemon exits
// or crashes.
//
// [Announcer.Run] owns the goroutines and the sockets.
package announce
