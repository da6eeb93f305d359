package nodes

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

// rejoinSettles is how long the membership may lag behind the objects of a member that has left and
// joined again.
const rejoinSettles = 2 * time.Second

// patchNode queues a patch of the Node or its subresources. It does nothing if data is nil.
func (nc *reconciler) patchNode(ctx context.Context, node *corev1.Node, what string, data []byte, subresources ...string) {
	if data == nil {
		return
	}
	name := node.Name
	nc.work.do(ctx, job{
		key: what + " " + name, node: name, version: string(node.UID) + node.ResourceVersion, pool: nc.work.nodes,
		run: func(ctx context.Context) error {
			_, err := nc.client.CoreV1().Nodes().Patch(ctx, name, types.StrategicMergePatchType, data, metav1.PatchOptions{}, subresources...)
			return nc.logFailure(what, name, err)
		},
	})
}

// patchPod queues a patch of the pod's status. It does nothing if data is nil.
func (nc *reconciler) patchPod(ctx context.Context, pod *corev1.Pod, what string, data []byte) {
	if data == nil {
		return
	}
	namespace, name := pod.Namespace, pod.Name
	nc.work.do(ctx, job{
		key: what + " " + namespace + "/" + name, node: pod.Spec.NodeName,
		version: string(pod.UID) + pod.ResourceVersion, pool: nc.work.pods,
		run: func(ctx context.Context) error {
			_, err := nc.client.CoreV1().Pods(namespace).Patch(ctx, name, types.StrategicMergePatchType, data, metav1.PatchOptions{}, "status")
			return nc.logFailure(what, namespace+"/"+name, err)
		},
	})
}

// logFailure wraps err, and logs it unless it is a conflict, a missing object or a cancellation.
func (nc *reconciler) logFailure(what, about string, err error) error {
	if err == nil {
		return nil
	}
	if !apierrors.IsConflict(err) && !apierrors.IsNotFound(err) && !errors.Is(err, context.Canceled) {
		nc.log.Warn("cannot "+what, "object", about, "err", err)
	}
	return fmt.Errorf("%s %s: %w", what, about, err)
}

// renewLease queues a periodic check of the node's Lease. If the members share one history, the
// kubelet's renewals are visible here and the leader leaves the Lease alone, because two writers
// would conflict. Otherwise the renewals stay in that node's store, and the leader renews the
// Lease.
func (nc *reconciler) renewLease(ctx context.Context, node *corev1.Node) {
	name, uid := node.Name, node.UID
	nc.work.doEvery(ctx, job{
		key: "renew lease " + name, node: name, pool: nc.work.nodes,
		run: func(ctx context.Context) error {
			renewed, err := nc.renewed(ctx, name)
			if err == nil && !renewed {
				err = nc.writeLease(ctx, name, uid)
			}
			return nc.logFailure("renew lease of node", name, err)
		},
	}, nc.cfg.NodeGrace/leaseChecksPerGrace)
}

// idleLease is the last seen version of a Lease, and how many checks have seen it.
type idleLease struct {
	version string
	checks  int
}

// renewed reports whether the Lease was renewed within the last leaseIdleChecks checks.
func (nc *reconciler) renewed(ctx context.Context, name string) (bool, error) {
	lease, err := nc.client.CoordinationV1().Leases(corev1.NamespaceNodeLease).Get(ctx, name, metav1.GetOptions{})
	switch {
	case apierrors.IsNotFound(err):
		return false, nil
	case err != nil:
		return false, err
	}
	before, _ := nc.leases.Load(name)
	seen, _ := before.(idleLease)
	if seen.version != lease.ResourceVersion {
		seen = idleLease{version: lease.ResourceVersion}
	}
	seen.checks++
	nc.leases.Store(name, seen)
	return seen.checks <= leaseIdleChecks, nil
}

func (nc *reconciler) writeLease(ctx context.Context, name string, owner types.UID) error {
	spec := coordinationv1.LeaseSpec{
		HolderIdentity: &name, LeaseDurationSeconds: new(int32(nc.cfg.NodeGrace.Seconds())), RenewTime: new(metav1.NowMicro()),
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
	leases := nc.client.CoordinationV1().Leases(corev1.NamespaceNodeLease)
	now, err := leases.Patch(ctx, name, types.MergePatchType, data, metav1.PatchOptions{})
	if apierrors.IsNotFound(err) {
		now, err = leases.Create(ctx, lease, metav1.CreateOptions{})
	}
	if err == nil {
		nc.leases.Store(name, idleLease{version: now.ResourceVersion, checks: leaseIdleChecks}) // renew again at the next check
	}
	return err
}

// remove queues the deletion of the objects of a member that has left. The Node goes first, or new
// pods would be created on it. It waits a moment, because an object may belong to a member that has
// joined again.
func (nc *reconciler) remove(ctx context.Context, now time.Time, m Health, node *corev1.Node) {
	if node != nil && nc.isLeftover(now, m.Name, node.UID) {
		nc.removeNode(ctx, m.Name, node.UID)
	}
	for _, pod := range nc.view.podsOf(byNode, m.Name) {
		if nc.isLeftover(now, m.Name, pod.UID) && node == nil {
			nc.removePod(ctx, pod)
		}
	}
}

// isLeftover reports whether an object of a departed member has been seen for long enough. It
// ignores the creation time, which comes from another clock.
func (nc *reconciler) isLeftover(now time.Time, member string, uid types.UID) bool {
	seen := nc.leftovers[member]
	if seen == nil {
		seen = map[types.UID]time.Time{}
		nc.leftovers[member] = seen
	}
	since, known := seen[uid]
	if !known {
		since, seen[uid] = now, now
	}
	if wait := rejoinSettles - now.Sub(since); wait > 0 {
		nc.work.requeueAfter(wait)
		return false
	}
	return true
}

func (nc *reconciler) removeNode(ctx context.Context, name string, uid types.UID) {
	nc.work.do(ctx, job{
		key: "remove node " + name, node: name, version: string(uid), pool: nc.work.nodes,
		run: func(ctx context.Context) error {
			err := nc.client.CoreV1().Nodes().Delete(ctx, name, metav1.DeleteOptions{Preconditions: &metav1.Preconditions{UID: &uid}})
			if err != nil && !apierrors.IsNotFound(err) {
				return nc.logFailure("remove node", name, err)
			}
			err = nc.client.CoordinationV1().Leases(corev1.NamespaceNodeLease).Delete(ctx, name, metav1.DeleteOptions{})
			if err != nil && !apierrors.IsNotFound(err) {
				return nc.logFailure("remove lease of node", name, err)
			}
			nc.log.Info("removed node", "node", name)
			return nil
		},
	})
}

// removePod queues the deletion of a pod whose node has left.
func (nc *reconciler) removePod(ctx context.Context, pod *corev1.Pod) {
	what, about := "remove pod", pod.Namespace+"/"+pod.Name
	nc.work.do(ctx, job{
		key: what + " " + about, node: pod.Spec.NodeName, version: string(pod.UID) + pod.ResourceVersion, pool: nc.work.pods,
		run: func(ctx context.Context) error {
			return nc.logFailure(what, about, nc.endPod(ctx, pod, "MemberLeft", "Its node has left the cluster."))
		},
	})
}

// endPod deletes a pod that no kubelet will terminate, unless the pod has changed. Like upstream's
// pod garbage collector it first marks the pod as failed, because Jobs count failures.
func (nc *reconciler) endPod(ctx context.Context, pod *corev1.Pod, reason, message string) error {
	if !hasEnded(pod) {
		if err := nc.markDisrupted(ctx, pod, corev1.PodFailed, reason, message); err != nil {
			return err
		}
	}
	pods := nc.client.CoreV1().Pods(pod.Namespace)
	err := pods.Delete(ctx, pod.Name, metav1.DeleteOptions{GracePeriodSeconds: new(int64(0)), Preconditions: &metav1.Preconditions{UID: &pod.UID}})
	if apierrors.IsNotFound(err) || apierrors.IsConflict(err) {
		return nil // a StatefulSet deletes its failed pods itself
	}
	return err
}

// markDisrupted sets the pod's DisruptionTarget condition, and its phase unless that is empty. It
// fails if the pod has changed.
func (nc *reconciler) markDisrupted(ctx context.Context, pod *corev1.Pod, phase corev1.PodPhase, reason, message string) error {
	data := patch{Metadata: metaOf(pod), Status: &patchStat{
		Phase: string(phase),
		Conditions: []patchCondition{{
			Type: string(corev1.DisruptionTarget), Status: string(corev1.ConditionTrue), LastTransitionTime: new(metav1.Now()),
			Reason: &reason, Message: &message,
		}},
	}}.encode()
	_, err := nc.client.CoreV1().Pods(pod.Namespace).Patch(ctx, pod.Name, types.StrategicMergePatchType, data, metav1.PatchOptions{}, "status")
	return err
}
