// Package pki manages a node's keys and certificates: the cluster's CAs, which every member has,
// and the certificates that the node issues to itself.
//
// Data flow: [Ensure] reads the key directory and returns the paths. It issues every certificate
// that is missing, expires soon or no longer matches the node's names and addresses, and changes
// nothing else. A running node calls it daily, and its servers and clients reload the files.
// [Expiring] lists what was not renewed. A joining node first writes the cluster's [Material] with
// [Import]. Every file is replaced atomically, and a key is always written before its certificate.
// After a crash at any point, the next call completes the directory.
//
// Members authenticate each other with a separate peer CA ([Bundle.Peers], [PeerIdentity]) that
// signs nothing else. An API client's certificate therefore cannot act as a member, and the
// reverse. The peer CA and the gossip keys can be replaced in three [Stages] while all members run;
// package node/pki/rotation coordinates that. A full rotation ([PlanFullRotation]) also replaces
// the Kubernetes CAs and the service account key. Each of its stages needs a restart: [SetPending]
// before, [InstallPending] after.
//
// The package starts no goroutines and reads no clock. The caller passes the time and makes sure
// that only one process uses the directory.
//
// An unreadable CA or service account key is an error. Replacing it would silently invalidate
// everything that it has signed. Unreadable certificates of a readable CA are issued again.
package pki
