package net

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	policyv1 "k8s.io/api/policy/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/types"
)

// errMoving means that pods still have addresses from a previous pod network of this node.
var errMoving = errors.New("pods are being recreated in the node's new network")

// assignPodCIDRs gives this node its subnets of the cluster CIDRs. The node writes them to its own
// Node without asking anyone. If an older node turns out to have the same subnet, this node takes
// another.
//
// The first assignment goes through the API. A change cannot: upstream forbids it for the sake of
// its own allocator, which does not run here. So the Node is changed in this node's replica, and
// every API server sees that like any other change. Deleting and registering the Node again would
// also work, but would remove its pods, its lease and its volumes.
func (a *Agent) assignPodCIDRs(ctx context.Context, nodes []*corev1.Node, peers []peer) error {
	i := slices.IndexFunc(nodes, func(n *corev1.Node) bool { return n.Name == a.cfg.NodeName })
	if i < 0 {
		return nil // not registered yet
	}
	node := nodes[i]
	want, full := choosePodCIDRs(a.cfg.NodeName, a.cfg.Number(), a.cfg.ClusterCIDRs, peers)
	for _, cidr := range full {
		a.recordEvent(ctx, node, corev1.EventTypeWarning, "NoPodNetwork", fmt.Sprintf("no subnet of %s is free for this node's pods", cidr))
	}
	have := peerOf(node).podCIDRs
	if len(want) == 0 || slices.Equal(want, have) {
		return nil
	}
	if len(have) == 0 {
		if err := a.writePodCIDRs(ctx, want); err != nil {
			return err
		}
		a.recordEvent(ctx, node, corev1.EventTypeNormal, "PodNetworkClaimed", fmt.Sprintf("node takes %s for its pods", text(want)))
		return nil
	}
	if a.cfg.Replace == nil {
		return fmt.Errorf("change pod networks from %s to %s: not possible here", text(have), text(want))
	}
	if err := a.cfg.Replace(ctx, text(have), text(want)); err != nil {
		return fmt.Errorf("change pod networks from %s to %s: %w", text(have), text(want), err)
	}
	a.moving = true
	a.recordEvent(ctx, node, corev1.EventTypeWarning, "PodNetworkChanged",
		fmt.Sprintf("pod networks change from %s to %s: an older node has the same network, or the cluster CIDRs changed", text(have), text(want)))
	return nil
}

func (a *Agent) writePodCIDRs(ctx context.Context, want []netip.Prefix) error {
	patch, err := json.Marshal(map[string]any{"spec": map[string]any{"podCIDR": want[0].String(), "podCIDRs": text(want)}})
	if err != nil {
		return fmt.Errorf("encode pod networks: %w", err)
	}
	_, err = a.client.CoreV1().Nodes().Patch(ctx, a.cfg.NodeName, types.StrategicMergePatchType, patch, metav1.PatchOptions{})
	if err != nil {
		return fmt.Errorf("assign pod networks %s: %w", text(want), err)
	}
	return nil
}

func text(list []netip.Prefix) []string {
	out := make([]string, 0, len(list))
	for _, p := range list {
		out = append(out, p.String())
	}
	return out
}

// evictStalePods evicts this node's pods with addresses from a previous pod network, one at a time.
// Their controllers recreate them. It returns errMoving while such pods exist.
func (a *Agent) evictStalePods(ctx context.Context, own []netip.Prefix) error {
	if !a.moving || len(own) == 0 {
		return nil
	}
	list, err := a.client.CoreV1().Pods("").List(ctx, metav1.ListOptions{
		FieldSelector: fields.OneTermEqualSelector("spec.nodeName", a.cfg.NodeName).String(),
	})
	if err != nil {
		return fmt.Errorf("list pods of this node: %w", err)
	}
	stalePods := stalePodsOf(list.Items, own, a.cfg.ClusterCIDRs)
	if len(stalePods) == 0 {
		a.moving = false
		return nil
	}
	stalePod := stalePods[0]
	if stalePod.DeletionTimestamp == nil {
		a.cfg.Log.Info("evicting a pod with an address from this node's previous pod network", "namespace", stalePod.Namespace, "pod", stalePod.Name, "address", stalePod.Status.PodIP)
		err := a.client.PolicyV1().Evictions(stalePod.Namespace).Evict(ctx, &policyv1.Eviction{
			ObjectMeta:    metav1.ObjectMeta{Namespace: stalePod.Namespace, Name: stalePod.Name},
			DeleteOptions: &metav1.DeleteOptions{Preconditions: metav1.NewUIDPreconditions(string(stalePod.UID))},
		})
		if err != nil && !apierrors.IsNotFound(err) && !apierrors.IsConflict(err) {
			return fmt.Errorf("evict pod %s/%s: %w", stalePod.Namespace, stalePod.Name, err)
		}
	}
	return errMoving
}

// stalePodsOf returns the pods that have a controller and an address in the cluster CIDRs but
// outside this node's networks. Terminating pods come first; the rest is sorted by name.
func stalePodsOf(pods []corev1.Pod, own, clusters []netip.Prefix) []corev1.Pod {
	stalePods := slices.DeleteFunc(slices.Clone(pods), func(p corev1.Pod) bool {
		if p.Spec.HostNetwork || metav1.GetControllerOf(&p) == nil || p.Annotations[corev1.MirrorPodAnnotationKey] != "" ||
			p.Status.Phase == corev1.PodSucceeded || p.Status.Phase == corev1.PodFailed {
			return true
		}
		return !slices.ContainsFunc(p.Status.PodIPs, func(ip corev1.PodIP) bool {
			addr, err := netip.ParseAddr(ip.IP)
			in := func(list []netip.Prefix) bool {
				return slices.ContainsFunc(list, func(c netip.Prefix) bool { return c.Contains(addr) })
			}
			return err == nil && in(clusters) && !in(own)
		})
	})
	slices.SortFunc(stalePods, func(a, b corev1.Pod) int {
		going := func(p corev1.Pod) int {
			if p.DeletionTimestamp != nil {
				return 0
			}
			return 1
		}
		return cmp.Or(cmp.Compare(going(a), going(b)), cmp.Compare(a.Namespace+"/"+a.Name, b.Namespace+"/"+b.Name))
	})
	return stalePods
}

// recordEvent logs a message and records it as an Event on the Node, unless it repeats the last
// one.
func (a *Agent) recordEvent(ctx context.Context, node *corev1.Node, kind, reason, message string) {
	if a.lastMessage == message {
		return
	}
	a.lastMessage = message
	if kind == corev1.EventTypeWarning {
		a.cfg.Log.Warn(message, "node", node.Name)
	} else {
		a.cfg.Log.Info(message, "node", node.Name)
	}
	now := metav1.NewTime(time.Now())
	_, err := a.client.CoreV1().Events(metav1.NamespaceDefault).Create(ctx, &corev1.Event{
		ObjectMeta: metav1.ObjectMeta{GenerateName: node.Name + ".", Namespace: metav1.NamespaceDefault},
		// Kubelets name nodes in events this way, and kubectl looks for it.
		InvolvedObject: corev1.ObjectReference{Kind: "Node", APIVersion: "v1", Name: node.Name, UID: types.UID(node.Name)},
		Reason:         reason, Message: message, Type: kind,
		FirstTimestamp: now, LastTimestamp: now, Count: 1,
		Source: corev1.EventSource{Component: "moot-network", Host: node.Name},
	}, metav1.CreateOptions{})
	if err != nil {
		a.cfg.Log.Debug("event not recorded", "reason", reason, "err", err)
	}
}
