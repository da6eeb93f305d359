// Package volume is a local-path provisioner inside the daemon. It backs a PersistentVolumeClaim
// with a directory on the node of its pod.
//
// Data flow: the scheduler chooses a node for the pod and annotates the claim. That node's
// provisioner creates a directory and a PersistentVolume that is bound to the node. When the claim
// is deleted, the same provisioner removes the directory if the reclaim policy is Delete, and keeps
// it if it is Retain. Upstream's provisioning controller does the bookkeeping. Each node handles
// only its own claims, so there is no leader election.
//
// The coordinator on one node does the cluster-wide work. It places claims with immediate binding,
// makes the scheduler choose again when a claim's node is gone, and removes the PersistentVolumes
// of removed nodes.
//
// Directories are named after the PersistentVolume, the namespace and the claim. All file
// operations are relative to an open base directory, so neither a name nor a pod's symbolic link
// can escape it. Every user in a pod can access the volume. On the host only root can, because root
// owns the base directory.
//
// [Provisioner.Run] owns all goroutines.
//
// The provisioner rejects shared access modes, block devices, selectors and clones with an Event on
// the claim. It records the requested size but does not enforce it.
package volume
