// Package hours tests clusters of real members under hours of simulated faults, which take minutes
// of real time.
//
// The tests run the unmodified agents, shared history and stores on an in-memory network and
// in-memory disks, inside a testing/synctest bubble. Nodes lose power or are killed, links break
// and the network is partitioned, while clients write and read through all nodes. The responses
// that clients get must fit one history, and all members must end with the same state.
package hours
