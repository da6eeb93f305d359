// Package history checks whether a single etcd could have given the responses that the clients of a
// cluster received. Clients record each [Call] and each [Watch] with one clock. The checks are pure
// functions of these records:
//
//   - [CheckObjects]: the calls to each object are linearizable. An update or a
//     delete succeeds only with the current resourceVersion, a create only if the
//     object does not exist, and a read returns the current state.
//   - [CheckCounters]: a counter has counted each acknowledged increment.
//   - [CheckLeases]: no two clients hold a Lease at the same time.
//   - [CheckWatches]: a watch delivers each change once and in order, even if it
//     is resumed on another node.
//
// These guarantees apply to clients whose nodes can reach each other, directly or indirectly. The
// two sides of a partition do not form a single history.
//
// A call without a response may have taken effect at any later time, or never. The checks accept
// both.
//
// [CheckOnce] checks the heartbeats of pods instead: no identity runs twice at the same time. This
// guarantee also holds during partitions.
package history
