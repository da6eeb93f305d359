package nodes

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/informers"
	corelisters "k8s.io/client-go/listers/core/v1"
	fwk "k8s.io/kube-scheduler/framework"
	"k8s.io/kubernetes/pkg/scheduler"
	"k8s.io/kubernetes/pkg/scheduler/framework"

	"github.com/mootkube/moot/sched/partition"
)

// AddPlacementRules adds Moot's rules to all profiles of a scheduler, whatever the user configured:
//
//   - No pod goes to a node that is lost or shuts down, even if it tolerates the taints. It would
//     be replaced there at once, again and again.
//   - All pods of an exclusive claim share one node, because that node has the claim's lock.
//   - A substitute preempts no pod, and does not start beside an original on a node that is back.
//     The two could share files there.
func AddPlacementRules(s *scheduler.Scheduler, factory informers.SharedInformerFactory) {
	claims, volumes := factory.Core().V1().PersistentVolumeClaims().Lister(), factory.Core().V1().PersistentVolumes().Lister()
	schedule := s.SchedulePod
	s.SchedulePod = func(ctx context.Context, plugins framework.Framework, state fwk.CycleState, pod *framework.QueuedPodInfo) (scheduler.ScheduleResult, error) {
		p := &placement{Framework: plugins}
		if keys := exclusiveKeys(pod.Pod, claims, volumes); len(keys) > 0 {
			nodes, err := plugins.SnapshotSharedLister().NodeInfos().List()
			if err != nil {
				return scheduler.ScheduleResult{}, err
			}
			p.claimsInUse = slices.DeleteFunc(keys, func(key string) bool {
				return !slices.ContainsFunc(nodes, func(node fwk.NodeInfo) bool { return usesClaim(node, key) })
			})
		}
		result, err := schedule(ctx, p, state, pod)
		if unfit, ok := errors.AsType[*framework.FitError](err); ok && p.rejected.Load() {
			// No plugin knows when these rules change. Without a plugin to wait for, the scheduler
			// retries with backoff.
			unfit.Diagnosis.UnschedulablePlugins, unfit.Diagnosis.PendingPlugins = nil, nil
		}
		return result, err
	}
}

// exclusiveKeys returns the scheduler's keys of a pod's claims that are exclusive, or may be once
// they are bound.
func exclusiveKeys(pod *corev1.Pod, claims corelisters.PersistentVolumeClaimLister, volumes corelisters.PersistentVolumeLister) (keys []string) {
	if partition.Chosen(pod) == partition.Everywhere {
		return nil
	}
	for _, name := range partition.Claims(pod) {
		claim, err := claims.PersistentVolumeClaims(pod.Namespace).Get(name)
		if err != nil {
			continue // upstream's plugins reject the pod
		}
		if volume, _ := volumes.Get(claim.Spec.VolumeName); partition.IsExclusive(claim, volume, "") {
			keys = append(keys, framework.GetNamespacedName(pod.Namespace, name))
		}
	}
	return keys
}

func usesClaim(node fwk.NodeInfo, key string) bool { return node.GetPVCRefCounts()[key] > 0 }

// placement is the scheduler's plugins and Moot's rules, for one attempt to place one pod.
type placement struct {
	framework.Framework
	claimsInUse []string
	rejected    atomic.Bool // Moot's rules have rejected a node that the plugins might accept
}

func (p *placement) RunFilterPluginsWithNominatedPods(ctx context.Context, state fwk.CycleState, pod *corev1.Pod, node fwk.NodeInfo) *fwk.Status {
	status := p.Framework.RunFilterPluginsWithNominatedPods(ctx, state, pod, node)
	if !status.IsSuccess() && status.Code() != fwk.Unschedulable {
		return status
	}
	if why := p.refuses(pod, node); why != "" {
		p.rejected.Store(true)
		return fwk.NewStatus(fwk.UnschedulableAndUnresolvable, why)
	}
	if !status.IsSuccess() && isSubstitute(pod) { // preemption skips unresolvable nodes
		return fwk.NewStatus(fwk.UnschedulableAndUnresolvable, status.Reasons()...).WithPlugin(status.Plugin())
	}
	return status
}

func (p *placement) refuses(pod *corev1.Pod, node fwk.NodeInfo) (why string) {
	owner := partition.Owner(pod)
	switch {
	case owner != nil && owner.Kind == "DaemonSet": // it has no other node to go to
		return ""
	case nodeReady(node.Node()).Status == corev1.ConditionUnknown || isShuttingDown(node.Node()):
		return "node(s) were lost or shutting down"
	case owner != nil && isSubstitute(pod) && slices.ContainsFunc(node.GetPods(), func(other fwk.PodInfo) bool {
		original := other.GetPod()
		return isSubstituted(original) && slices.Contains(ownerOf(original), string(owner.UID))
	}):
		return "node(s) had the pod's original"
	case slices.ContainsFunc(p.claimsInUse, func(key string) bool { return !usesClaim(node, key) }):
		return "node(s) were not the node that uses the pod's ReadWriteOnce claim"
	}
	return ""
}
