// Package harness runs a cluster of real daemons in a testbed, for the cluster tests, the harm matrix
// and scenario files. A [Bed] is that cluster with clients, waits for conditions, and the helpers
// that several topics of tests share. [Run] always takes it down again, and checks that nothing is left
// on the machine.
//
// Clients run on the bridge next to the nodes, where partitions do not affect them, unless a test runs
// them on a node. Goroutines end with the call that started them. The package imports nothing of this
// module outside testbed.
package harness
