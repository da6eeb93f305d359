// Package wireguard manages this node's end of the encrypted connections between nodes: its key,
// its interface and the interface's peers.
//
// Data flow: [Device.Ensure] creates the interface, with the kernel's WireGuard or else with a
// process that outlives the daemon. [Device.Sync] applies only the difference between the current
// and the desired peers, so open connections survive. The caller chooses the peers and routes
// traffic to the interface.
package wireguard
