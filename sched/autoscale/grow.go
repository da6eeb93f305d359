package autoscale

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
)

// Limits per call. The rest waits for the next call.
const (
	maxOrder   = 10   // machines
	maxWaiting = 2000 // pods
	maxAtOnce  = 500  // pods that are simulated together
)

// Order is a number of new machines in a group.
type Order struct {
	Group string
	Count int
	Pods  []*corev1.Pod // the pods that it makes room for
}

// Refusal is a pod that no new machine helps, and why.
type Refusal struct {
	Pod *corev1.Pod
	Why string
}

// Grow returns the machines to order for unschedulable pods. It picks the one group that helps the
// most pods with the fewest machines. Later calls handle the other pods. Ordered machines count as
// present.
func Grow(ctx context.Context, s *Simulator, c Cluster, now time.Time) (Order, []Refusal) {
	waiting := c.waiting()
	var refused []Refusal
	// Work in chunks, so that many hopeless pods do not block the others.
	for some := range slices.Chunk(waiting[:min(len(waiting), maxWaiting)], maxAtOnce) {
		order, more := c.grow(ctx, s, some, now)
		if order.Count > 0 {
			return order, nil
		}
		refused = append(refused, more...)
	}
	return Order{}, refused
}

func (c *Cluster) grow(ctx context.Context, s *Simulator, waiting []*corev1.Pod, now time.Time) (Order, []Refusal) {
	nodes := c.expectedNodes(now)
	var coming []*corev1.Node
	for i := range c.Groups {
		coming = append(coming, c.Groups[i].expected(0, c.Coming(&c.Groups[i]))...)
	}
	// rest returns the pods that still do not fit with the given additional nodes.
	rest := func(more []*corev1.Node) []*corev1.Pod {
		more = slices.Concat(coming, more)
		return s.rest(ctx, slices.Concat(nodes, more), slices.Concat(c.Pods, daemons(ctx, c.DaemonSets, more)), waiting)
	}
	left := rest(nil)
	if len(left) == 0 {
		return Order{}, nil
	}
	var best Order
	for i := range c.Groups {
		g := &c.Groups[i]
		if g.full() != "" {
			continue
		}
		still, first := left, c.Coming(g)
		for count := 1; count <= min(g.Max-g.Target, maxOrder) && len(still) > 0; count++ {
			next := rest(g.expected(first, first+count))
			if len(next) >= len(still) {
				break
			}
			still = next
			helped := len(left) - len(still)
			if helped > len(best.Pods) || helped == len(best.Pods) && count < best.Count {
				best = Order{Group: g.ID, Count: count, Pods: without(left, still)}
			}
		}
	}
	if best.Count > 0 {
		return best, nil
	}
	refused := make([]Refusal, 0, len(left))
	for _, pod := range left {
		refused = append(refused, Refusal{Pod: pod, Why: c.explain(ctx, s, pod)})
	}
	return Order{}, refused
}

// full returns why a group gets no more machines, or "".
func (g *Group) full() string {
	switch {
	case g.Closed != "":
		return g.Closed
	case g.Target >= g.Max:
		return fmt.Sprintf("it has its maximum of %d nodes", g.Max)
	case g.Template == nil:
		return "it has no node yet, and its provider does not say what one is like"
	}
	return ""
}

// explain returns, for each group, why a new machine would not help the pod.
func (c *Cluster) explain(ctx context.Context, s *Simulator, pod *corev1.Pod) string {
	known := s.known // keep the whole cluster's cache for the next pass
	defer func() { s.known = known }()
	var all []string
	for i := range c.Groups {
		g := &c.Groups[i]
		why := g.full()
		if why == "" {
			empty := g.expected(0, 1)
			s.load(empty, daemons(ctx, c.DaemonSets, empty))
			_, why = s.place(ctx, pod)
		}
		if why == "" {
			why = "the pod has to be near or apart from others"
		}
		all = append(all, g.ID+": "+why)
	}
	return cmp.Or(strings.Join(all, "; "), "the provider has no groups of machines")
}

// without returns the pods of a list that are not in another.
func without(all, others []*corev1.Pod) []*corev1.Pod {
	return slices.DeleteFunc(slices.Clone(all), func(p *corev1.Pod) bool { return slices.Contains(others, p) })
}
