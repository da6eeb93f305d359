// Package store is one node's durable, multi-version key-value store. It takes the place of etcd.
// DESIGN.md explains how it works and where to start reading.
//
// [Open] loads the index into memory, and [Store.Run] serves writes. Reads and watches work from
// Open until [Store.Close]. Nothing is visible before it is durable.
//
// # Goroutines
//
// Run owns three goroutines: the committer evaluates writes in order, the publisher waits for the
// disk and replies, and a third expires leases. Ingesting a large batch as a table takes one more,
// which the publisher waits for. Each [Watcher] owns a goroutine until it is closed. Pebble has its
// own between Open and Close.
//
// # Limits
//
// The store rejects:
//
//   - peers' changes that are malformed or of a local key class ([ErrRejected]), or whose
//     timestamp is too far in the future ([crdt.ErrDrift]);
//   - peers that have missed deletes whose tombstones are gone ([ErrForgotten]);
//   - requests above the size limit ([ErrTooLarge]);
//   - reads and watches before the retained history ([ErrCompacted]);
//   - writes while the disk is nearly full ([ErrNoSpace]);
//   - a directory that another process has open ([ErrLocked]).
package store
