// Package storagetest runs Kubernetes' storage test suite against gossip/etcd. It runs every test
// of k8s.io/apiserver/pkg/storage/testing that upstream runs on its etcd3 store. The tests use that
// same store, connected over a unix socket to a gossip/etcd server instead of a real etcd.
//
// It is a separate package so that no other package here links kube-apiserver's library. The table
// of exceptions lists the tests that cannot pass unchanged, with the reason.
package storagetest
