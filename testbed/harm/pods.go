package harm

import (
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"
)

// pod is what the matrix needs to know about a pod with one container.
type pod struct {
	name, node         string
	uid                types.UID
	container          string // its ID
	restarts           int
	ready, terminating bool
}

func (p pod) String() string {
	state := "not ready"
	if p.ready {
		state = "ready"
	}
	if p.terminating {
		state += ", terminating"
	}
	return fmt.Sprintf("%s/%.4s on %s (%s, %d restarts)", p.name, p.uid, p.node, state, p.restarts)
}

// podSet holds the pods that have not finished, by workload.
type podSet map[string][]pod

func newPodSet(pods []corev1.Pod) podSet {
	set := podSet{}
	for _, p := range pods {
		if p.Status.Phase == corev1.PodFailed || p.Status.Phase == corev1.PodSucceeded {
			continue
		}
		one := pod{name: p.Name, node: p.Spec.NodeName, uid: p.UID, terminating: p.DeletionTimestamp != nil}
		one.ready = slices.ContainsFunc(p.Status.Conditions, func(c corev1.PodCondition) bool {
			return c.Type == corev1.PodReady && c.Status == corev1.ConditionTrue
		})
		for _, c := range p.Status.ContainerStatuses {
			one.container, one.restarts = c.ContainerID, int(c.RestartCount)
		}
		set[p.Labels[appLabel]] = append(set[p.Labels[appLabel]], one)
	}
	return set
}

// serving counts a workload's ready pods, except those on the given nodes.
func (s podSet) serving(w workload, except ...string) (n int) {
	for _, p := range s[w.name] {
		if p.ready && !p.terminating && !slices.Contains(except, p.node) {
			n++
		}
	}
	return n
}

// complete reports whether a workload has exactly its replicas, all ready.
func (s podSet) complete(w workload) bool {
	return len(s[w.name]) == len(w.on) && s.serving(w) == len(w.on)
}

// hopeless reports whether a workload has lost a pod that nothing will create again.
func (s podSet) hopeless(w workload) bool { return w.kind == kindPod && len(s[w.name]) == 0 }

// restarts counts how often the containers of the earlier pods have ended. A pod that was replaced
// counts once. A pod that came and went in between does not count.
func restarts(before, after []pod) (n int) {
	for _, old := range before {
		i := slices.IndexFunc(after, func(p pod) bool { return p.uid == old.uid })
		if i < 0 {
			n++
		} else if after[i].container != old.container {
			n += max(1, after[i].restarts-old.restarts)
		}
	}
	return n
}
