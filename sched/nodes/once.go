package nodes

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/mootkube/moot/sched/partition"
)

// fencedValue distinguishes the leader's out-of-service taint from an administrator's.
const fencedValue = "moot-fenced"

var errNotFenced = errors.New("its node is back")

// Component is the primary component, which decides about pods that must not run twice.
type Component struct {
	// Side must be fast. Its result may be some seconds old.
	Side func() Side
	// Confirm returns nil if this side was primary at some time after the call.
	Confirm func(context.Context) error
	// Changed signals that Side may have changed. Only one tenure may read it.
	Changed <-chan struct{}
}

// Side is what this node knows of the primary component.
type Side struct {
	Primary bool
	Why     string   // why it is not primary
	Parked  []string // members that keep their pods while their daemons are stopped
	Fenced  []string // members whose pods that must not run twice have stopped
	Older   []string // members whose version knows neither exclusive claims nor pins
}

// onceJudgement is the decision about a node's pods that must not run twice. The zero value treats
// them like other pods.
type onceJudgement struct {
	enforced bool
	older    bool      // see Side.Older
	fenced   bool      // the pods have certainly stopped
	lost     time.Time // when the pods were lost; zero if they stay
	why      string    // why the pods stay
}

func isOnce(pod *corev1.Pod) bool { return partition.Of(pod) == partition.Once }

// judgeOnce decides for one node. overdue is when the node was fenced, if it is stalled, or is alive
// but has stayed fenced for longer than a return takes. Its disk may be full, for example.
func judgeOnce(name string, j judgement, side Side, overdue time.Time) onceJudgement {
	once := onceJudgement{enforced: true, older: slices.Contains(side.Older, name), fenced: slices.Contains(side.Fenced, name)}
	switch {
	case !side.Primary:
		once.why = "this side is not primary: " + side.Why
	case slices.Contains(side.Parked, name):
		once.why = "the daemon was stopped on purpose and left its pods running; start it, or if the machine is off for good, run: moot remove " + name
	case !once.fenced && j.verdict == VerdictAbandon:
		once.why = "the kubelet is down, but the pods may be running"
	case !once.fenced:
		once.why = "the node's run lease has not ended"
	case j.verdict == VerdictEvict || j.planned:
		once.lost = j.silent
	default:
		once.lost, once.why = overdue, cmp.Or(j.why, "the node is alive, and may return to the primary side")
	}
	return once
}

// noteSide reads what this node knows of the primary component.
func (nc *reconciler) noteSide(now time.Time) (side Side) {
	if nc.cfg.Component != nil {
		side = nc.cfg.Component.Side()
	}
	switch nc.primary = side.Primary; {
	case nc.cfg.Component != nil && !side.Primary:
		nc.primarySince = time.Time{}
	case nc.primarySince.IsZero():
		nc.primarySince = now
	}
	return side
}

// judgeOncePods adds the primary component's information to the judgements.
func (nc *reconciler) judgeOncePods(now time.Time, side Side, judged map[string]judgement) {
	if nc.cfg.Component == nil {
		return
	}
	nc.fenced.nextPass()
	for name, j := range judged {
		var overdue time.Time
		if slices.Contains(side.Fenced, name) && slices.Contains([]Verdict{VerdictKeep, VerdictAbandon, VerdictStall}, j.verdict) {
			since := nc.fenced.since(name, now)
			if left := nc.cfg.StartupGrace - now.Sub(since); left > 0 && j.verdict != VerdictStall {
				nc.work.requeueAfter(left)
			} else {
				overdue = since
			}
		}
		j.once = judgeOnce(name, j, side, overdue)
		judged[name] = j
	}
}

// confirmPrimary returns nil if this side was primary at some time after the call, or if partition
// policies are not enforced.
func (nc *reconciler) confirmPrimary(ctx context.Context) error {
	if nc.cfg.Component == nil {
		return nil
	}
	return nc.cfg.Component.Confirm(ctx)
}

// confirmFenced returns nil if the nodes were still fenced at some time after the call.
func (nc *reconciler) confirmFenced(ctx context.Context, nodes ...string) error {
	if err := nc.cfg.Component.Confirm(ctx); err != nil {
		return err
	}
	fenced := nc.cfg.Component.Side().Fenced
	if slices.ContainsFunc(nodes, func(node string) bool { return !slices.Contains(fenced, node) }) {
		return errNotFenced
	}
	return nil
}

// warnNotReady records Events that explain why pods stay on a member that is alive but not ready.
func (nc *reconciler) warnNotReady(node *corev1.Node) {
	if nodeReady(node).Status != corev1.ConditionFalse || !isEvicted(node) || hasAwayTaint(node) {
		return
	}
	for _, pod := range nc.view.podsOf(byNode, node.Name) {
		if !isOver(pod) && isOnce(pod) && !keepsName(pod) {
			nc.warn(pod, "WaitsForNode", "Node "+node.Name+" is not ready. The pod must not run twice and may still be running, so it is not replaced: repair the node, or power it off.")
		}
	}
}

// keepsName reports whether the pod's successor has its name, and so waits for its lock.
func keepsName(pod *corev1.Pod) bool {
	owner := partition.Owner(pod)
	return owner != nil && owner.Kind == "StatefulSet"
}

// markOutOfService taints a fenced node if that is needed to move its pods. Upstream then detaches
// their volumes at once and schedules nothing there. It returns the pods that can be replaced now.
func (nc *reconciler) markOutOfService(ctx context.Context, now time.Time, node *corev1.Node, j judgement, pods []lostPod) []lostPod {
	if slices.ContainsFunc(node.Spec.Taints, isOutOfService) {
		return pods
	}
	waits := func(pod lostPod) bool {
		return pod.action == replaceOnce && !now.Before(pod.due) && (!j.lost || nc.view.mayAttach(pod.Pod))
	}
	if slices.ContainsFunc(pods, waits) {
		taint := corev1.Taint{Key: corev1.TaintNodeOutOfService, Value: fencedValue, Effect: corev1.TaintEffectNoSchedule}
		nc.patchNode(ctx, node, "mark node out of service", SetTaints(node, append(slices.Clone(node.Spec.Taints), taint)))
	}
	return slices.DeleteFunc(slices.Clone(pods), waits)
}

// returnToService undoes markOutOfService.
func (nc *reconciler) returnToService(ctx context.Context, node *corev1.Node) {
	taints := slices.DeleteFunc(append([]corev1.Taint{}, node.Spec.Taints...), func(t corev1.Taint) bool {
		return isOutOfService(t) && t.Value == fencedValue
	})
	if len(taints) < len(node.Spec.Taints) {
		nc.patchNode(ctx, node, "return node to service", SetTaints(node, taints))
	}
}

func isOutOfService(t corev1.Taint) bool { return t.Key == corev1.TaintNodeOutOfService }
