package cluster

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/mootkube/moot/node/dashboard"
	"github.com/mootkube/moot/sched/partition"
)

// reactionsEvery is the time between two lists of Events. The server has no cache of them, and
// decodes all Events for each list.
const reactionsEvery = 5 * time.Second

// reactions are the Events that Moot has recorded and all warnings, as last read.
type reactions struct {
	read   time.Time
	events []corev1.Event // the newest first
	err    error
}

func (r *reader) readReactions(ctx context.Context, l *snapshot) error {
	if time.Since(r.reactions.read) >= reactionsEvery {
		var list, warnings corev1.EventList
		err := r.list(ctx, "/api/v1", "events", "source=moot", "", &list)
		if err == nil || errors.Is(err, errOneNamespace) {
			err = r.list(ctx, "/api/v1", "events", "source!=moot,type=Warning", "", &warnings)
		}
		if err != nil && !errors.Is(err, errOneNamespace) {
			return err
		}
		list.Items = append(list.Items, slices.DeleteFunc(warnings.Items, func(e corev1.Event) bool { return e.Type != corev1.EventTypeWarning })...)
		slices.SortStableFunc(list.Items, func(a, b corev1.Event) int {
			if order := lastSeen(&b).Compare(lastSeen(&a)); order != 0 {
				return order
			}
			return strings.Compare(b.Name, a.Name) // the name ends with the time in nanoseconds
		})
		r.reactions = reactions{read: time.Now(), events: list.Items, err: err}
	}
	l.events = r.reactions.events
	return r.reactions.err
}

// lastSeen also knows the fields of the newer API for Events, which the scheduler uses.
func lastSeen(e *corev1.Event) time.Time {
	if e.Series != nil {
		return e.Series.LastObservedTime.Time
	}
	return cmp.Or(e.LastTimestamp.Time, e.EventTime.Time)
}

func reactionOf(e *corev1.Event) dashboard.Reaction {
	object := e.InvolvedObject
	return dashboard.Reaction{
		When: lastSeen(e).Local().Format(time.DateTime), Reason: e.Reason, Message: e.Message,
		Object: object.Kind + " " + strings.TrimPrefix(object.Namespace+"/"+object.Name, "/"),
	}
}

// frozenPods returns true for the pods that were frozen, and neither thawed nor killed since. Only
// a member on the pod's side has these Events.
func (l *snapshot) frozenPods() map[types.UID]bool {
	frozen := map[types.UID]bool{}
	for i := range slices.Backward(l.events) {
		switch e := &l.events[i]; e.Reason {
		case "Frozen":
			frozen[e.InvolvedObject.UID] = true
		case "Thawed", "Fenced":
			delete(frozen, e.InvolvedObject.UID)
		}
	}
	return frozen
}

// noteOf says what Moot does with a pod when nodes fail. It is empty for an ordinary pod.
func noteOf(pod metav1.Object) string {
	annotations := pod.GetAnnotations()
	switch claims := partition.PinnedBy(pod); {
	case len(claims) > 0:
		return "pinned by " + strings.Join(claims, ", ")
	case annotations[partition.Substituted] != "":
		return "original; has a substitute"
	case annotations[partition.SubstituteFor] != "":
		return "substitute for a pod on " + annotations[partition.SubstituteFor]
	case annotations[partition.MovedFrom] != "":
		return "replaced a pod on " + annotations[partition.MovedFrom]
	}
	return ""
}

// taintedState returns the state that a Node's taints report, or "".
func taintedState(node *corev1.Node) dashboard.State {
	for _, taint := range node.Spec.Taints {
		switch {
		case taint.Key == partition.TaintShuttingDown:
			return dashboard.Stopping
		case taint.Key == "moot.local/member-away" && taint.Value == "stalled":
			return dashboard.Stalled
		}
	}
	return ""
}
