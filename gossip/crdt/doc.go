// Package crdt defines the records of the replicated store and merges concurrent changes to them.
// README.md lists the files and explains how to add a merge rule.
//
// # Changes
//
// A [Dot] identifies a change by its [Origin] (one incarnation of one node's data directory) and a
// sequence number. A [Timestamp] comes from a hybrid logical [Clock]; it orders changes from
// different origins. A [Revision] is a position in the history of the node that stores the change.
//
// A [Record] is the complete state of a key after a change. It is the unit of storage, replication
// and merging. [Put] and [Delete] build the record of a local write from the current record.
// [DescribeChange] runs before them, outside the commit path, and finds the fields that the write
// changes. [Merge] joins a record from another replica into the current one.
//
// # The state of a key
//
// A state is an element of a join-semilattice. It depends only on the set of changes that it
// includes, not on how they arrived (Shapiro et al., "Conflict-free Replicated Data Types", 2011).
// It consists of:
//
//   - The version vector of the key's changes.
//   - Incarnations. An incarnation is one object, from its create to its delete. If one side has
//     seen the create but no longer has the incarnation, it is deleted, even if the other side has
//     changed it since. The oldest incarnation is visible. Younger ones are hidden, reported as
//     conflicts and kept until the next local write. Creates with the same shared UID start the
//     same incarnation.
//   - The last writer of each field, per incarnation. If both sides replaced a field, the newer
//     write wins. If both sides have the field from the same write, its children are joined. So a
//     change is lost if the other side removed or replaced a parent field, and a field never mixes
//     two unrelated values.
//
// If the version vectors show that one side includes the other, Merge takes that side's record
// unchanged and decodes no value. The same applies to each incarnation, which has a separate
// version vector. Changes from before an incarnation must not affect its value, because one replica
// may have forgotten them while another has not. Only concurrent changes are joined field by field.
// Each value that a join discards is reported as a [Conflict].
//
// # Objects stay valid
//
// The node that writes a change looks up the keys of lists, the atomic maps and lists, and the
// groups of fields that must change together. It finds them in its [Schema] and in merge_rules.go.
// The result is replicated with the change. A merge never consults a schema, so replicas of
// different versions produce the same bytes. In addition:
//
//   - metadata.generation is the sum of the increments of all origins. A join of two changed specs
//     therefore has a generation that no controller has observed yet.
//   - If a join leaves nothing that delays an object's deletion, the object is deleted.
//   - managedFields entries merge per manager. The ownership of a field follows its value.
//   - Values stored in different API versions, and values that are not JSON objects, are never
//     mixed. One of them wins completely.
//
// The package is pure: time is an argument. It does no I/O, reads no clock, starts no goroutine and
// does not import Kubernetes.
package crdt
