// Package history decides whether the answers that clients of a cluster got are
// answers that a single etcd could have given. Clients record each [Call], and
// each [Watch], with one clock; the checks are pure functions of these records:
//
//   - [CheckObjects]: the calls to each object are linearizable. An update or a
//     delete succeeds only from the current resourceVersion, a create only where
//     there is nothing, and a read returns the current state.
//   - [CheckCounters]: a counter has counted each acknowledged increment.
//   - [CheckLeases]: no two clients hold a Lease at the same time.
//   - [CheckWatches]: a watch tells each change once and in order, also when it
//     goes on at another node.
//
// All of this is promised to clients whose nodes can reach each other, directly
// or through others. What both sides of a partition did is no single history.
//
// A call without an answer may have been carried out at any time after it was
// made, or never; the checks accept both.
//
// [CheckOnce] checks another record, the heartbeats of pods: no identity runs twice
// at the same time. This is promised in partitions, too.
package history
