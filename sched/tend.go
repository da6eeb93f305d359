package sched

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	coordinationv1 "k8s.io/api/coordination/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
)

// rejoinSettles is how long the membership may take to say that a member which
// left is back, after its objects do.
const rejoinSettles = 2 * time.Second

// patchNode queues data, if there is any, for the node or its subresources.
func (k *keeper) patchNode(ctx context.Context, node *corev1.Node, what string, data []byte, subresources ...string) {
	if data == nil {
		return
	}
	name := node.Name
	k.work.do(ctx, job{
		key: what + " " + name, node: name, version: string(node.UID) + node.ResourceVersion, pool: k.work.nodes,
		run: func(ctx context.Context) error {
			_, err := k.client.CoreV1().Nodes().Patch(ctx, name, types.StrategicMergePatchType, data, metav1.PatchOptions{}, subresources...)
			return k.said(what, name, err)
		},
	})
}

// patchPod queues data, if there is any, for the pod's status.
func (k *keeper) patchPod(ctx context.Context, pod *corev1.Pod, what string, data []byte) {
	if data == nil {
		return
	}
	namespace, name := pod.Namespace, pod.Name
	k.work.do(ctx, job{
		key: what + " " + namespace + "/" + name, node: pod.Spec.NodeName,
		version: string(pod.UID) + pod.ResourceVersion, pool: k.work.pods,
		run: func(ctx context.Context) error {
			_, err := k.client.CoreV1().Pods(namespace).Patch(ctx, name, types.StrategicMergePatchType, data, metav1.PatchOptions{}, "status")
			return k.said(what, namespace+"/"+name, err)
		},
	})
}

// said logs a failure that is not of the kind that solves itself.
func (k *keeper) said(what, about string, err error) error {
	if err == nil {
		return nil
	}
	if !apierrors.IsConflict(err) && !apierrors.IsNotFound(err) && !errors.Is(err, context.Canceled) {
		k.log.Warn("cannot "+what, "object", about, "err", err)
	}
	return fmt.Errorf("%s %s: %w", what, about, err)
}

// renewLease queues a look at the node's Lease when it is time. Where members share
// one history the kubelet's own renewals are seen here, and the Lease is left to it:
// two that write it would refuse each other. Else they stay in the node's store.
func (k *keeper) renewLease(ctx context.Context, node *corev1.Node) {
	name, uid := node.Name, node.UID
	k.work.doEvery(ctx, job{
		key: "renew lease " + name, node: name, pool: k.work.nodes,
		run: func(ctx context.Context) error {
			renewed, err := k.renewed(ctx, name)
			if err == nil && !renewed {
				err = k.writeLease(ctx, name, uid)
			}
			return k.said("renew lease of node", name, err)
		},
	}, k.cfg.NodeGrace/leaseLooks)
}

// idleLease is a Lease as it was last seen, and how often it has been the same since.
type idleLease struct {
	version string
	looks   int
}

// renewed reports whether somebody has renewed a Lease within the last looks.
func (k *keeper) renewed(ctx context.Context, name string) (bool, error) {
	lease, err := k.client.CoordinationV1().Leases(corev1.NamespaceNodeLease).Get(ctx, name, metav1.GetOptions{})
	switch {
	case apierrors.IsNotFound(err):
		return false, nil
	case err != nil:
		return false, err
	}
	before, _ := k.leases.Load(name)
	seen, _ := before.(idleLease)
	if seen.version != lease.ResourceVersion {
		seen = idleLease{version: lease.ResourceVersion}
	}
	seen.looks++
	k.leases.Store(name, seen)
	return seen.looks <= leaseIdle, nil
}

func (k *keeper) writeLease(ctx context.Context, name string, owner types.UID) error {
	spec := coordinationv1.LeaseSpec{
		HolderIdentity: &name, LeaseDurationSeconds: new(int32(k.cfg.NodeGrace.Seconds())), RenewTime: new(metav1.NowMicro()),
	}
	lease := &coordinationv1.Lease{
		ObjectMeta: metav1.ObjectMeta{
			Name: name, Namespace: corev1.NamespaceNodeLease,
			OwnerReferences: []metav1.OwnerReference{{APIVersion: "v1", Kind: "Node", Name: name, UID: owner}},
		},
		Spec: spec,
	}
	data, err := json.Marshal(map[string]any{
		"metadata": map[string]any{"ownerReferences": lease.OwnerReferences}, "spec": spec,
	})
	if err != nil {
		return fmt.Errorf("encode lease: %w", err)
	}
	leases := k.client.CoordinationV1().Leases(corev1.NamespaceNodeLease)
	now, err := leases.Patch(ctx, name, types.MergePatchType, data, metav1.PatchOptions{})
	if apierrors.IsNotFound(err) {
		now, err = leases.Create(ctx, lease, metav1.CreateOptions{})
	}
	if err == nil {
		k.leases.Store(name, idleLease{version: now.ResourceVersion, looks: leaseIdle}) // and again at the next look
	}
	return err
}

// remove queues the deletion of what a member that has left leaves behind: the
// Node first, or its pods would be made again on it. An object may also say that
// the member has come back: then the membership says so soon.
func (k *keeper) remove(ctx context.Context, now time.Time, m NodeHealth, node *corev1.Node) {
	if node != nil && k.isLeftover(now, m.Name, node.UID) {
		k.removeNode(ctx, m.Name, node.UID)
	}
	for _, pod := range k.view.podsOf(byNode, m.Name) {
		if k.isLeftover(now, m.Name, pod.UID) && node == nil {
			k.removePod(ctx, pod)
		}
	}
}

// isLeftover reports whether an object of a member that has left was there for
// long enough. When it was made does not matter: that is a time by another clock.
func (k *keeper) isLeftover(now time.Time, member string, uid types.UID) bool {
	seen := k.leftovers[member]
	if seen == nil {
		seen = map[types.UID]time.Time{}
		k.leftovers[member] = seen
	}
	since, known := seen[uid]
	if !known {
		since, seen[uid] = now, now
	}
	if wait := rejoinSettles - now.Sub(since); wait > 0 {
		k.work.lookIn(wait)
		return false
	}
	return true
}

func (k *keeper) removeNode(ctx context.Context, name string, uid types.UID) {
	k.work.do(ctx, job{
		key: "remove node " + name, node: name, version: string(uid), pool: k.work.nodes,
		run: func(ctx context.Context) error {
			err := k.client.CoreV1().Nodes().Delete(ctx, name, metav1.DeleteOptions{Preconditions: &metav1.Preconditions{UID: &uid}})
			if err != nil && !apierrors.IsNotFound(err) {
				return k.said("remove node", name, err)
			}
			err = k.client.CoordinationV1().Leases(corev1.NamespaceNodeLease).Delete(ctx, name, metav1.DeleteOptions{})
			if err != nil && !apierrors.IsNotFound(err) {
				return k.said("remove lease of node", name, err)
			}
			k.log.Info("removed node", "node", name)
			return nil
		},
	})
}

// removePod queues the end of a pod whose node has left.
func (k *keeper) removePod(ctx context.Context, pod *corev1.Pod) {
	what, about := "remove pod", pod.Namespace+"/"+pod.Name
	k.work.do(ctx, job{
		key: what + " " + about, node: pod.Spec.NodeName, version: string(pod.UID) + pod.ResourceVersion, pool: k.work.pods,
		run: func(ctx context.Context) error {
			return k.said(what, about, k.endPod(ctx, pod, "MemberLeft", "Its node has left the cluster."))
		},
	})
}

// endPod ends a pod that no kubelet will end, unless it has changed. As upstream's
// collector of orphaned pods does, only at once, it says first that the pod failed:
// Jobs count that.
func (k *keeper) endPod(ctx context.Context, pod *corev1.Pod, reason, message string) error {
	pods := k.client.CoreV1().Pods(pod.Namespace)
	if !hasEnded(pod) {
		failed := patch{Metadata: metaOf(pod), Status: &patchStat{
			Phase: string(corev1.PodFailed),
			Conditions: []patchCondition{{
				Type: string(corev1.DisruptionTarget), Status: string(corev1.ConditionTrue), LastTransitionTime: new(metav1.Now()),
				Reason: &reason, Message: &message,
			}},
		}}.encode()
		if _, err := pods.Patch(ctx, pod.Name, types.StrategicMergePatchType, failed, metav1.PatchOptions{}, "status"); err != nil {
			return err
		}
	}
	err := pods.Delete(ctx, pod.Name, metav1.DeleteOptions{GracePeriodSeconds: new(int64(0)), Preconditions: &metav1.Preconditions{UID: &pod.UID}})
	if apierrors.IsNotFound(err) || apierrors.IsConflict(err) {
		return nil // a StatefulSet deletes its failed pods itself
	}
	return err
}
