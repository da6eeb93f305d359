// Package leftover provides the building blocks for removing a node from its machine: it unmounts,
// ends processes, deletes directories, and records the machine's earlier state.
//
// It does not know what a node creates. Each package that leaves something on the machine lists it
// as [Item]s in a function named Leftovers, and node.Reset collects them.
//
// The package starts no goroutines. It removes only what it is given: it does not follow symbolic
// links and does not delete across mount points.
package leftover

import "context"

// Item is one thing that a node left on the machine.
type Item struct {
	Name   string                      // for users, such as "network device moot-vxlan"
	Remove func(context.Context) error // succeeds if the item is already gone
}
