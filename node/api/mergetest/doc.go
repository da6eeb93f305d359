// Package mergetest checks that the objects which gossip/crdt merges pass Kubernetes' validation.
// It contains only tests. They are here because gossip/crdt must not import Kubernetes.
package mergetest
