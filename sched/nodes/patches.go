package nodes

import (
	"encoding/json"
	"fmt"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/mootkube/moot/sched/partition"
)

// The conditions that the leader writes into Nodes and pods name the run of the member's daemon
// that they are about. The leader undoes a condition only if its message exactly matches the
// current run. After a restart, the member's kubelet reports the state itself. Leaders of other
// versions compare these messages too, so their text must not change.
const (
	reasonDead = "MemberDead" // in a Node's Ready condition
	// reasonNoKubelet is also used in a Node's Ready condition. The leader never undoes it: the
	// next kubelet overwrites it.
	reasonNoKubelet  = "KubeletDown"
	messageNoKubelet = "The member runs without a kubelet."
	reasonSilent     = "MemberSilent" // in a pod's Ready condition

	// taintAway keeps new pods from a node that is expected back.
	taintAway = "moot.local/member-away"
	// awayStalled is the taint's value while the node is stalled.
	awayStalled = "stalled"
)

// messageDead is the message in the Ready condition of a dead member's Node.
func messageDead(name string, runID uint64, wasReady bool) string {
	was := "ready"
	if !wasReady {
		was = "not ready"
	}
	return fmt.Sprintf("Member %s (run %x) is dead; the node was %s.", name, runID, was)
}

// messageSilent is the message of a pod taken out of the endpoints.
func messageSilent(name string, runID uint64) string {
	return fmt.Sprintf("Member %s (run %x) does not answer.", name, runID)
}

func nodeReady(node *corev1.Node) corev1.NodeCondition {
	for _, c := range node.Status.Conditions {
		if c.Type == corev1.NodeReady {
			return c
		}
	}
	return corev1.NodeCondition{}
}

func podReady(pod *corev1.Pod) corev1.PodCondition { return podCondition(pod, corev1.PodReady) }

func podCondition(pod *corev1.Pod, kind corev1.PodConditionType) corev1.PodCondition {
	for _, c := range pod.Status.Conditions {
		if c.Type == kind {
			return c
		}
	}
	return corev1.PodCondition{}
}

// IsReady reports whether the Node's Ready condition is true.
func IsReady(node *corev1.Node) bool { return nodeReady(node).Status == corev1.ConditionTrue }

// isBack reports whether the node is ready and upstream has removed its health taints.
func isBack(node *corev1.Node) bool { return IsReady(node) && !isEvicted(node) }

// isStarting reports whether the Node of a live member was marked as lost and has not been healthy
// since. Its pods must wait until upstream also sees it as healthy, or they would be evicted while
// the kubelet starts.
func isStarting(node *corev1.Node) bool {
	return !isBack(node) && (hasAwayTaint(node) || nodeReady(node).Status == corev1.ConditionUnknown)
}

// isConfirmedDead reports whether a leader has marked the node as lost and does not expect it back.
func isConfirmedDead(node *corev1.Node) bool {
	return nodeReady(node).Status == corev1.ConditionUnknown && !hasAwayTaint(node)
}

// patch is a strategic merge patch with the fields that the leader writes.
type patch struct {
	Metadata patchMeta  `json:"metadata"`
	Spec     *patchSpec `json:"spec,omitempty"`
	Status   *patchStat `json:"status,omitempty"`
}

// patchMeta makes the patch fail if the object has changed.
type patchMeta struct {
	UID             types.UID          `json:"uid"`
	ResourceVersion string             `json:"resourceVersion,omitempty"`
	Annotations     map[string]*string `json:"annotations,omitempty"` // nil deletes one
}

type patchSpec struct {
	Taints []corev1.Taint `json:"taints"`
}

type patchStat struct {
	Phase      string           `json:"phase,omitempty"`
	Conditions []patchCondition `json:"conditions"`
}

// patchCondition omits an unchanged transition time. A nil reason or message deletes the field.
type patchCondition struct {
	Type               string       `json:"type"`
	Status             string       `json:"status"`
	Reason             *string      `json:"reason"`
	Message            *string      `json:"message"`
	LastTransitionTime *metav1.Time `json:"lastTransitionTime,omitempty"`
}

func metaOf(o metav1.Object) patchMeta {
	return patchMeta{UID: o.GetUID(), ResourceVersion: o.GetResourceVersion()}
}

func (p patch) encode() []byte {
	data, err := json.Marshal(p)
	if err != nil {
		panic(fmt.Sprintf("encode patch: %v", err)) // plain strings and times
	}
	return data
}

// markNodeDead returns a patch that sets the Node's Ready condition to Unknown, or nil if there is
// nothing to change.
func markNodeDead(node *corev1.Node, runID uint64, now time.Time) []byte {
	return markNodeUnknown(node, reasonDead, messageDead(node.Name, runID, IsReady(node)), now)
}

func markNodeUnknown(node *corev1.Node, reason, message string, now time.Time) []byte {
	c := nodeReady(node)
	if c.Status == corev1.ConditionUnknown || c.Type == "" {
		return nil
	}
	at := metav1.NewTime(now)
	return patch{Metadata: metaOf(node), Status: &patchStat{Conditions: []patchCondition{{
		Type: string(corev1.NodeReady), Status: string(corev1.ConditionUnknown), Reason: &reason, Message: &message, LastTransitionTime: &at,
	}}}}.encode()
}

// unmarkNodeDead returns a patch that undoes markNodeDead for the same run of the member, or nil.
func unmarkNodeDead(node *corev1.Node, runID uint64, now time.Time) []byte {
	c := nodeReady(node)
	if c.Status != corev1.ConditionUnknown || c.Reason != reasonDead {
		return nil
	}
	status, reason := corev1.ConditionTrue, "KubeletReady"
	switch c.Message {
	case messageDead(node.Name, runID, true):
	case messageDead(node.Name, runID, false):
		status, reason = corev1.ConditionFalse, "KubeletNotReady"
	default:
		return nil
	}
	message, at := "The member answers again; its kubelet reports next.", metav1.NewTime(now)
	return patch{Metadata: metaOf(node), Status: &patchStat{Conditions: []patchCondition{{
		Type: string(corev1.NodeReady), Status: string(status), Reason: &reason, Message: &message, LastTransitionTime: &at,
	}}}}.encode()
}

func isAway(t corev1.Taint) bool { return t.Key == taintAway }

func hasAwayTaint(node *corev1.Node) bool { return slices.ContainsFunc(node.Spec.Taints, isAway) }

func isShuttingDown(node *corev1.Node) bool {
	return slices.ContainsFunc(node.Spec.Taints, func(t corev1.Taint) bool { return t.Key == partition.TaintShuttingDown })
}

// taintNode returns a patch that gives the node the leader's taint with this value, or nil if it
// has it.
func taintNode(node *corev1.Node, value string) []byte {
	if slices.ContainsFunc(node.Spec.Taints, func(t corev1.Taint) bool { return isAway(t) && t.Value == value }) {
		return nil
	}
	return SetTaints(node, append(otherTaints(node), corev1.Taint{Key: taintAway, Value: value, Effect: corev1.TaintEffectNoSchedule}))
}

// untaintNode returns a patch that removes the leader's taint, or nil if there is none.
func untaintNode(node *corev1.Node) []byte {
	if !hasAwayTaint(node) {
		return nil
	}
	return SetTaints(node, otherTaints(node))
}

func otherTaints(node *corev1.Node) []corev1.Taint {
	return slices.DeleteFunc(append([]corev1.Taint{}, node.Spec.Taints...), isAway)
}

// annotatePod returns a patch that sets annotations. A nil value deletes one.
func annotatePod(pod *corev1.Pod, annotations map[string]*string) []byte {
	meta := metaOf(pod)
	meta.Annotations = annotations
	return patch{Metadata: meta}.encode()
}

// SetTaints returns a merge patch that replaces a Node's taints, unless the Node has changed.
func SetTaints(node *corev1.Node, taints []corev1.Taint) []byte {
	return patch{Metadata: metaOf(node), Spec: &patchSpec{Taints: taints}}.encode()
}

// isMarkedUnready reports whether a leader took the pod out of the endpoints.
func isMarkedUnready(pod *corev1.Pod) bool {
	c := podReady(pod)
	return c.Status == corev1.ConditionFalse && c.Reason == reasonSilent
}

// markPodUnready returns a patch that makes a ready pod not ready, or nil. It keeps the transition
// time. After a short outage the pod is then restored exactly as its kubelet wrote it, and stays
// available for minReadySeconds.
func markPodUnready(pod *corev1.Pod, runID uint64) []byte {
	if podReady(pod).Status != corev1.ConditionTrue {
		return nil
	}
	reason, message := reasonSilent, messageSilent(pod.Spec.NodeName, runID)
	return patch{Metadata: metaOf(pod), Status: &patchStat{Conditions: []patchCondition{{
		Type: string(corev1.PodReady), Status: string(corev1.ConditionFalse), Reason: &reason, Message: &message,
	}}}}.encode()
}

// restorePod returns a patch that undoes markPodUnready for the same run of the member, or nil.
func restorePod(pod *corev1.Pod, runID uint64) []byte {
	if !isMarkedUnready(pod) || podReady(pod).Message != messageSilent(pod.Spec.NodeName, runID) {
		return nil
	}
	return patch{Metadata: metaOf(pod), Status: &patchStat{Conditions: []patchCondition{{
		Type: string(corev1.PodReady), Status: string(corev1.ConditionTrue),
	}}}}.encode()
}
