// Package rebalance decides which substitutes to move after a long outage. Their originals are gone
// by then, and without it all replicas would stay on the nodes that survived.
//
// [Steadiness] follows the nodes over time. [Plan] takes the whole cluster and returns the next pod
// to evict. Both are pure; the caller passes the time and the state in.
//
// Only pods with the annotation [partition.MovedFrom] are moved. The successor of an evicted pod
// does not have it, so rebalancing ends even if the scheduler never does what was predicted.
package rebalance
