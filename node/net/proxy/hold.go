package proxy

import (
	"context"
	"maps"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes"
	"k8s.io/kubernetes/pkg/kubelet/status"
)

const (
	// After a suspect or a dead node has returned, slices from the other side may still arrive. A slow
	// machine needs most of this time to copy the leader's history and to list the slices again.
	suspectMergesWithin = 10 * time.Second
	deadMergesWithin    = 30 * time.Second
	holdFor             = 5 * time.Second // for the leader to repair a merged slice
	// checkEvery is the interval at which held pods are looked up. Most holds end before the first time.
	checkEvery = time.Second
)

// holdLocked holds on to the endpoints that the provider has as ready, and to the revived ones.
func (w *reachabilityFilter) holdLocked(g *sliceGroup, revived []string) {
	held := map[string]bool{}
	for _, addr := range revived {
		held[addr] = true
	}
	for _, h := range g.slices {
		maps.Copy(held, readyAddresses(h.forwarded))
	}
	if len(held) == 0 {
		return
	}
	var release *time.Timer
	extended := false // only once, or a flapping node would hold the endpoints forever
	release = time.AfterFunc(holdFor, func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		switch left := time.Until(w.merged); {
		case g.release != release:
		case left > 0 && !extended:
			extended = true
			release.Reset(left)
		default:
			g.endHold()
			w.forwardLocked(g)
		}
	})
	g.held, g.release, g.check = held, release, time.AfterFunc(checkEvery, func() { w.dropUnhealthy(g) })
}

// dropUnhealthy ends the hold for pods that are not ready for reasons of their own.
func (w *reachabilityFilter) dropUnhealthy(g *sliceGroup) {
	w.mu.Lock()
	hold, pods := g.release, map[types.NamespacedName][]string{}
	for s, e := range g.endpoints() {
		if e.TargetRef != nil && w.holdsLocked(g, e) {
			pods[types.NamespacedName{Namespace: s.Namespace, Name: e.TargetRef.Name}] = e.Addresses
		}
	}
	w.mu.Unlock()
	for pod, addresses := range pods {
		if w.unhealthy(pod) {
			w.ifHolding(g, hold, func() {
				maps.DeleteFunc(g.held, func(addr string, _ bool) bool { return slices.Contains(addresses, addr) })
				w.forwardLocked(g)
			})
		}
	}
	w.ifHolding(g, hold, func() { g.check.Reset(checkEvery) })
}

// ifHolding calls do with the lock held, unless the hold has ended.
func (w *reachabilityFilter) ifHolding(g *sliceGroup, hold *time.Timer, do func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if hold != nil && g.release == hold {
		do()
	}
}

// isUnhealthy reports whether a pod's kubelet finds it not ready. In doubt it returns false.
func isUnhealthy(ctx context.Context, client kubernetes.Interface, name types.NamespacedName) bool {
	ctx, cancel := context.WithTimeout(ctx, holdFor)
	defer cancel()
	pod, err := client.CoreV1().Pods(name.Namespace).Get(ctx, name.Name, metav1.GetOptions{ResourceVersion: "0"})
	return err == nil && slices.ContainsFunc(pod.Status.Conditions, func(c corev1.PodCondition) bool {
		return c.Type == corev1.PodReady && (c.Reason == status.ContainersNotReady || c.Reason == status.ReadinessGatesNotReady)
	})
}

func (g *sliceGroup) endHold() {
	if g.release != nil {
		g.release.Stop()
		g.check.Stop()
	}
	g.held, g.release, g.check = nil, nil, nil
}

// holdsLocked reports whether an endpoint counts as ready although its slice says otherwise.
func (w *reachabilityFilter) holdsLocked(g *sliceGroup, e *discoveryv1.Endpoint) bool {
	terminating := e.Conditions.Terminating != nil && *e.Conditions.Terminating
	return !ready(e) && !terminating && hasAddress(e, g.held) && g.of(w.unreachable[nodeOf(e)]) == 0
}
