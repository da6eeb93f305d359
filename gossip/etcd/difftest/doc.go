// Package difftest compares gossip/etcd with a real etcd. Its tests run both in one process and
// send them long random sequences (histories) of the operations that kube-apiserver uses. The
// responses must be equal after an order-preserving mapping of revisions.
//
// A history depends only on its seed. Repeat one, or run for longer, with
//
//	go test ./gossip/etcd/difftest -run Histories -seed 42
//	go test ./gossip/etcd/difftest -run Histories -for 30m -timeout 0
//
// Revisions need a mapping because etcd numbers transactions and the store numbers changes. A
// history runs one operation at a time, so all revisions that the store issues for an operation map
// to etcd's single revision. kube-apiserver's operations make one change each, so they map one to
// one. Deleting a range, revoking a lease or a transaction with several puts maps a group of
// revisions, in the same order.
package difftest
