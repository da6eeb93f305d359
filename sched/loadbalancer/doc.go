// Package loadbalancer assigns addresses to LoadBalancer Services that get none from a cloud or
// another controller. It uses the addresses of the nodes, or an address from a pool.
//
// Node addresses: each node reserves the ports that these Services want, unless something else on
// the node uses them, and lists them in an annotation on its Node (node/net/ports). The leader
// finds the nodes that have all ports of a Service, and writes their addresses and the ports into
// the Service's status (package sched). Each node's data plane serves only what the status lists.
// If a Service later gets a port that another program uses on a node, the data plane leaves that
// port alone.
//
// Pool: each node lists the addresses that it can announce in another annotation
// (node/net/announce). The pool is the union of these lists, so it does not depend on the leader or
// its settings. The leader gives each Service an address from the pool. The Service keeps it as
// long as any node lists it, even a dead one.
//
// The first Service to get a port or an address keeps it. Addresses that another controller writes
// into a status take precedence: see [Serves].
//
// All functions here are pure functions of API objects.
package loadbalancer
