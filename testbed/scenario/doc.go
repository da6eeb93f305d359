// Package scenario has the test scenarios for clusters of several nodes. README.md lists them and
// explains how to add one.
//
// Each scenario is a method of [Bed]. It drives real daemons in a testbed, injects faults, and
// returns an error if a guarantee does not hold. It prints the times that it measures. Most
// scenarios fail on time only if a wait exceeds [Options.Patience].
//
// The end-to-end tests run the scenarios at a small size, and the accept command runs them at full
// size. [Run] creates the cluster, always takes it down again, and checks that nothing is left on
// the machine.
//
// A scenario leaves the cluster healthy: all nodes are on and connected, with no partition. Its
// clients run on the bridge next to the nodes, where partitions do not affect them, unless the
// scenario runs them on a node.
//
// Goroutines end with the call that started them. The package imports nothing of this module
// outside testbed.
package scenario
