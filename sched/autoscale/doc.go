// Package autoscale decides when to add and remove machines. [Grow] and [Shrink] take the whole
// cluster and return what to order or remove. A [Simulator] runs upstream's scheduler plugins to
// find out where a pod fits. A [Provider] supplies the machines.
//
// Grow and Shrink keep no state between calls; the caller passes it in.
package autoscale
