// Package failover switches a client to another member's API server when this node's does not
// answer. All members serve the same state with the same revisions, so a client may switch between
// any two requests.
//
// Data flow: the daemon writes the addresses of all API servers to a file next to the
// administrator's kubeconfig ([File], [Format]). A client can [Read] it while the daemon is down. A
// [Chooser] tries the servers in turn and picks the first that presents a certificate from the
// cluster's CA. All requests of a wrapped client go to that server, including protocol upgrades.
//
// Certificates are verified for the name in the kubeconfig, 127.0.0.1. Moot puts this address into
// the certificates of all API servers and into no others. Nothing is sent to a server before its
// certificate is verified.
//
// Goroutines: one per connection attempt. They end when a server is chosen.
package failover
