package main

import (
	"fmt"
	"maps"
	"slices"
	"time"
)

// condition is what a scenario can wait for.
type condition struct {
	about string
	text  string // the text in the story
	// holds reports whether the condition is true, and since when.
	holds func(l look) (since time.Time, ok bool)
	// lasts reports whether it has been true since look.began. If it is nil, holds is used.
	lasts func(l look) bool
}

// look is the cluster at one moment after a step.
type look struct {
	at, began   time.Time // when this poll began, and when the step began
	now         []nodeView
	pods        map[string]string // the containers from before the faults
	lastAnswer  time.Time         // start of the last answered request
	lastFailure time.Time         // start of the last failed request
}

const settled = 2 * time.Second // time without a failed request that counts as recovered

var conditions = map[string]condition{
	"one leader":   {about: "every node follows a reachable leader; each side of a partition has one", text: "a leader is elected", holds: seen(led)},
	"same content": {about: "all nodes form one cluster and have the same content", text: "all nodes are one cluster with the same content", holds: seen(united)},
	"answers":      {about: "requests to the web service no longer fail", text: "all requests are answered", holds: answered, lasts: unfailing},
	"same pods": {about: "the pods from before the faults still run on the same nodes", text: "the same pods run", holds: func(l look) (time.Time, bool) {
		return l.at, maps.Equal(l.pods, containers(l.now))
	}},
}

// describe returns the story's text for a true condition. With always, it has been true throughout.
func (c condition) describe(always bool) string {
	if always && c.lasts != nil {
		return "no request failed"
	}
	return c.text
}

func (c condition) still(l look) bool {
	if c.lasts != nil {
		return c.lasts(l)
	}
	_, ok := c.holds(l)
	return ok
}

// seen turns a predicate on the current state into a condition.
func seen(is func(now []nodeView) bool) func(look) (time.Time, bool) {
	return func(l look) (time.Time, bool) { return l.at, is(l.now) }
}

// serving is the condition that running nodes have at least that many pods, on each side of a
// partition.
func serving(pods int) condition {
	text := fmt.Sprintf("%d pods serve", pods)
	if pods == 1 {
		text = "1 pod serves"
	}
	return condition{text: text, holds: seen(func(now []nodeView) bool {
		sides := map[int]int{}
		for _, v := range now {
			if isOn(v) {
				sides[v.Side] += v.Pods
			}
		}
		for _, n := range sides {
			if n < pods {
				return false
			}
		}
		return len(sides) > 0
	})}
}

func answered(l look) (since time.Time, ok bool) {
	since = l.began
	if l.lastFailure.After(since) {
		since = l.lastFailure
	}
	return since, l.at.Sub(since) > settled && l.lastAnswer.After(since)
}

func unfailing(l look) bool { return !l.lastAnswer.IsZero() && !l.lastFailure.After(l.began) }

// led reports whether every running node follows a leader that it can reach.
func led(views []nodeView) bool {
	leads := map[string]int{}
	for _, v := range views {
		if isOn(v) && v.Leads {
			leads[v.Name] = v.Side
		}
	}
	return len(leads) > 0 && !slices.ContainsFunc(views, func(v nodeView) bool { return isOn(v) && leads[v.leader] != v.Side })
}

// united reports whether all nodes follow one leader and have the same digest.
func united(views []nodeView) bool {
	return !slices.ContainsFunc(views, func(v nodeView) bool {
		return v.leader == "" || v.leader != views[0].leader || v.digest != views[0].digest
	})
}

// containers maps the service's containers to their nodes, according to the first running node. It
// skips terminating pods.
func containers(views []nodeView) map[string]string {
	all := map[string]string{}
	i := slices.IndexFunc(views, isOn)
	if i < 0 {
		return all
	}
	for _, pod := range views[i].pods {
		if pod.DeletionTimestamp != nil {
			continue
		}
		for _, c := range pod.Status.ContainerStatuses {
			all[c.ContainerID] = pod.Spec.NodeName
		}
	}
	return all
}
