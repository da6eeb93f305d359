// Package host has the host configuration that the network agent and the CNI plugin share: IP
// forwarding, masquerading of traffic that leaves the cluster, and host ports. The plugin applies
// it for pods that start before the daemon has configured the network. The agent applies it again
// if another program removed it.
//
// The package owns no goroutine and keeps no state. It reads first and writes only the difference,
// so both may call it at any time.
package host
