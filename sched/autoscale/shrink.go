package autoscale

import (
	"context"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/component-helpers/resource"
)

// Idle maps the name of an unneeded node to the time when it became unneeded.
type Idle map[string]time.Time

// Shrink finds the unneeded nodes: their utilization is low and their pods fit on other nodes.
// before is the previous call's result. remove is the node to remove now, or nil. Call it only
// while no machine is starting or being removed.
func Shrink(ctx context.Context, s *Simulator, c Cluster, keep func(node string) bool, before Idle, now time.Time) (idle Idle, remove *corev1.Node) {
	idle = Idle{}
	for _, node := range c.Nodes {
		g := c.GroupOf(node.Name)
		if g == nil || g.Machine(node) == nil || c.Minimal(g) || keep(node.Name) || !ready(node) || c.use(node) >= g.Options.Utilization ||
			slices.ContainsFunc(Moves(c.Pods, node.Name), c.blockedByBudget) ||
			c.Loss(node) != "" || StrandedPod(ctx, s, c, node) != "" {
			continue
		}
		since, ok := before[node.Name]
		if !ok {
			since = now
		}
		idle[node.Name] = since
		if now.Sub(since) >= g.Options.Unneeded && (remove == nil || since.Before(idle[remove.Name])) {
			remove = node
		}
	}
	return idle, remove
}

// Minimal reports whether a group is at or below its minimum of ready nodes.
func (c *Cluster) Minimal(g *Group) bool {
	working := 0
	for _, node := range c.Nodes {
		if g.Nodes[node.Name] && ready(node) {
			working++
		}
	}
	return min(working, g.Target) <= g.Min
}

// StrandedPod returns the name of a pod that would fit nowhere without node, or "".
func StrandedPod(ctx context.Context, s *Simulator, c Cluster, node *corev1.Node) string {
	moves := slices.DeleteFunc(Moves(c.Pods, node.Name), func(p *corev1.Pod) bool { return p.DeletionTimestamp != nil })
	if len(moves) == 0 {
		return ""
	}
	others := slices.DeleteFunc(slices.Clone(c.Nodes), func(n *corev1.Node) bool { return n.Name == node.Name || Removing(n) })
	if left := s.rest(ctx, others, c.Pods, moves); len(left) > 0 {
		return left[0].Namespace + "/" + left[0].Name
	}
	return ""
}

func ready(node *corev1.Node) bool {
	return slices.ContainsFunc(node.Status.Conditions, func(c corev1.NodeCondition) bool {
		return c.Type == corev1.NodeReady && c.Status == corev1.ConditionTrue
	})
}

// use returns the fraction of a node's CPU or memory that its pods request, whichever is higher.
func (c *Cluster) use(node *corev1.Node) float64 {
	var most float64
	for _, name := range []corev1.ResourceName{corev1.ResourceCPU, corev1.ResourceMemory} {
		var sum int64
		for _, pod := range Moves(c.Pods, node.Name) {
			requests := resource.PodRequests(pod, resource.PodResourcesOptions{})
			sum += requests.Name(name, "").MilliValue()
		}
		if all := node.Status.Allocatable[name]; !all.IsZero() {
			most = max(most, float64(sum)/float64(all.MilliValue()))
		}
	}
	return most
}
