package sched

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/mootkube/moot/sched/partition"
)

// fencedValue tells the leader's out-of-service taint from an administrator's.
const fencedValue = "moot-fenced"

var errNotFenced = errors.New("its node is back")

// Component is the primary component, which decides about pods that must not run twice.
type Component struct {
	// Side must be quick. It may be some seconds old.
	Side func() Side
	// Confirm returns nil if this side was primary at some time after the call.
	Confirm func(context.Context) error
	// Changed says that Side is worth asking again. It is for one term alone.
	Changed <-chan struct{}
}

// Side is what this node knows of the primary component.
type Side struct {
	Primary bool
	Why     string   // it is not
	Parked  []string // members that keep their pods while their daemons are stopped
	Fenced  []string // members on which no such pod can be running
}

// onceJudgement is what becomes of a node's pods that must not run twice. With the zero value
// they are treated as all others.
type onceJudgement struct {
	enforced bool
	fenced   bool      // they have surely stopped
	lost     time.Time // since when they count as lost; zero: they stay
	why      string    // they stay
}

func isOnce(pod *corev1.Pod) bool { return partition.Of(pod) == partition.Once }

// judgeOnce decides for one node. Overdue is since when it is fenced, if that has lasted too
// long for a member that is only returning: its disk may be full.
func judgeOnce(name string, j judgement, side Side, overdue time.Time) onceJudgement {
	once := onceJudgement{enforced: true, fenced: slices.Contains(side.Fenced, name)}
	switch {
	case !side.Primary:
		once.why = "this side is not primary: " + side.Why
	case slices.Contains(side.Parked, name):
		once.why = "the daemon was stopped on purpose and left its pods running; start it, or if the machine is off for good, run: moot remove " + name
	case !once.fenced && j.verdict == VerdictAbandon:
		once.why = "the kubelet is down, but the pods may be running"
	case !once.fenced:
		once.why = "the node's run lease has not ended"
	case !j.silent.IsZero():
		once.lost = j.silent
	default:
		once.lost, once.why = overdue, cmp.Or(j.why, "the node is alive, and may return to the primary side")
	}
	return once
}

// addSide adds to the judgements what the primary component knows.
func (k *keeper) addSide(now time.Time, judged map[string]judgement) {
	if k.cfg.Component == nil {
		return
	}
	side, before := k.cfg.Component.Side(), k.fencedSince
	k.primary, k.fencedSince = side.Primary, map[string]time.Time{}
	for name, j := range judged {
		var overdue time.Time
		if slices.Contains(side.Fenced, name) && (j.verdict == VerdictKeep || j.verdict == VerdictAbandon) {
			since, known := before[name]
			if !known {
				since = now
			}
			k.fencedSince[name] = since
			if left := k.cfg.StartupGrace - now.Sub(since); left > 0 {
				k.work.lookIn(left)
			} else {
				overdue = since
			}
		}
		j.once = judgeOnce(name, j, side, overdue)
		judged[name] = j
	}
}

// confirmFenced returns nil if the nodes were still fenced at some time after the call.
func (k *keeper) confirmFenced(ctx context.Context, nodes ...string) error {
	if err := k.cfg.Component.Confirm(ctx); err != nil {
		return err
	}
	fenced := k.cfg.Component.Side().Fenced
	if slices.ContainsFunc(nodes, func(node string) bool { return !slices.Contains(fenced, node) }) {
		return errNotFenced
	}
	return nil
}

// warnNotReady tells why pods stay on a member that is alive but not ready.
func (k *keeper) warnNotReady(node *corev1.Node) {
	if nodeReady(node).Status != corev1.ConditionFalse || !isEvicted(node) || hasTaint(node) {
		return
	}
	for _, pod := range k.view.podsOf(byNode, node.Name) {
		if !isOver(pod) && isOnce(pod) && !keepsName(pod) {
			k.warn(pod, "WaitsForNode", "Node "+node.Name+" is not ready. The pod must not run twice and may still be running, so it is not replaced: repair the node, or power it off.")
		}
	}
}

// keepsName reports whether the pod's successor has its name, and so waits for its lock.
func keepsName(pod *corev1.Pod) bool {
	owner := partition.Owner(pod)
	return owner != nil && owner.Kind == "StatefulSet"
}

// markOutOfService taints a fenced node if that is needed to move its pods: upstream then detaches
// their volumes at once, and schedules nothing there. It returns the pods that can go now.
func (k *keeper) markOutOfService(ctx context.Context, now time.Time, node *corev1.Node, j judgement, pods []lostPod) []lostPod {
	if slices.ContainsFunc(node.Spec.Taints, isOutOfService) {
		return pods
	}
	waits := func(pod lostPod) bool {
		return pod.fenced && !now.Before(pod.due) && (!j.lost || k.view.mayAttach(pod.Pod))
	}
	if slices.ContainsFunc(pods, waits) {
		taint := corev1.Taint{Key: corev1.TaintNodeOutOfService, Value: fencedValue, Effect: corev1.TaintEffectNoSchedule}
		k.patchNode(ctx, node, "mark node out of service", setTaints(node, append(slices.Clone(node.Spec.Taints), taint)))
	}
	return slices.DeleteFunc(slices.Clone(pods), waits)
}

// returnToService undoes markOutOfService.
func (k *keeper) returnToService(ctx context.Context, node *corev1.Node) {
	taints := slices.DeleteFunc(append([]corev1.Taint{}, node.Spec.Taints...), func(t corev1.Taint) bool {
		return isOutOfService(t) && t.Value == fencedValue
	})
	if len(taints) < len(node.Spec.Taints) {
		k.patchNode(ctx, node, "return node to service", setTaints(node, taints))
	}
}

func isOutOfService(t corev1.Taint) bool { return t.Key == corev1.TaintNodeOutOfService }
