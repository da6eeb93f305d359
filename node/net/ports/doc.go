// Package ports reserves the host ports that LoadBalancer Services need, so that they can use the
// node's address without taking a port from another program.
//
// Data flow: informers for LoadBalancer Services, this node's pods and its Node determine the
// wanted ports. For each port, a socket is bound to the node's addresses but never listens. Other
// programs then cannot bind the port, and if one already has, the reservation fails. The Node's
// annotation loadbalancer.Annotation lists the reserved ports. The leader uses it to assign
// addresses (sched/loadbalancer).
//
// A port that another program used is reserved only after it has been free for a minute, so a
// server that restarts finds its port free. The same delay applies to every port after boot, except
// those that were reserved before the daemon stopped. The daemon's own ports are never reserved.
//
// A pod's hostPort has priority: the port is released unless the pod belongs to a Service that
// wants it. If such a pod uses the host network, it listens on the port itself.
//
// [Reserver.Run] owns the goroutines and the sockets.
package ports
