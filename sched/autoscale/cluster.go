package autoscale

import (
	"path"
	"slices"
	"strconv"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	policyv1 "k8s.io/api/policy/v1"
)

// TaintRemoving is on a Node that is being removed. cluster-autoscaler uses the same name,
// and other programs know it.
const TaintRemoving = "ToBeDeletedByClusterAutoscaler"

// Cluster is the input of [Grow] and [Shrink].
type Cluster struct {
	Groups     []Group // in order of ID
	Nodes      []*corev1.Node
	Pods       []*corev1.Pod
	DaemonSets []*appsv1.DaemonSet
	Budgets    []*policyv1.PodDisruptionBudget
	Volumes    []*corev1.PersistentVolume
}

// Group is a set of equal machines at the provider.
type Group struct {
	ID        string
	Min, Max  int
	Target    int             // running and ordered machines
	Instances []Instance      // the machines that the provider lists
	Nodes     map[string]bool // the members of the cluster that are in it
	// Template describes the Node of a new machine. It is nil if unknown.
	Template *corev1.Node
	Options  Options
	// Closed is the reason why the group gets no machines now, or "".
	Closed string
}

// Instance is a machine of a provider.
type Instance struct {
	ID       string // the provider ID of its Node
	Creating bool   // it does not run yet
	Deleting bool
	Error    string
}

// Options are the settings of a group. A provider may override them.
type Options struct {
	Utilization float64       // a node below this utilization may be removed; 0 to 1
	Unneeded    time.Duration // how long a node must be unneeded before removal
	Provision   time.Duration // how long a new machine may take to join
}

// DefaultOptions are cluster-autoscaler's.
func DefaultOptions() Options {
	return Options{Utilization: 0.5, Unneeded: 10 * time.Minute, Provision: 15 * time.Minute}
}

// Machine returns the machine of a node. It returns nil if the provider has none or is deleting it.
func (g *Group) Machine(node *corev1.Node) *Instance {
	for i := range g.Instances {
		if m := &g.Instances[i]; !m.Deleting && m.is(node) {
			return m
		}
	}
	return nil
}

// is reports whether the machine belongs to node. If the Node has no provider ID, its name must be
// the last element of the machine's ID.
func (i *Instance) is(node *corev1.Node) bool {
	return i.ID == node.Spec.ProviderID || node.Spec.ProviderID == "" && path.Base(i.ID) == node.Name
}

// Unmatched returns the machines of a group that match no Node.
func (c *Cluster) Unmatched(g *Group) []*Instance {
	var out []*Instance
	for i := range g.Instances {
		if m := &g.Instances[i]; !m.Deleting && !slices.ContainsFunc(c.Nodes, m.is) {
			out = append(out, m)
		}
	}
	return out
}

// UnmatchedNode returns the name of a Node that was created after the given time and matches no
// machine, or "". It may still be one of the unmatched machines, because many Nodes have no
// provider ID.
func (c *Cluster) UnmatchedNode(after time.Time) string {
	for _, node := range c.Nodes {
		known := func(g Group) bool {
			return slices.ContainsFunc(g.Instances, func(i Instance) bool { return i.is(node) })
		}
		if node.CreationTimestamp.After(after) && !slices.ContainsFunc(c.Groups, known) {
			return node.Name
		}
	}
	return ""
}

// Coming counts the machines of a group that are ordered and have not joined. A node whose
// machine is being deleted is not in the group's target any more.
func (c *Cluster) Coming(g *Group) int {
	joined := 0
	for _, node := range c.Nodes {
		if g.Nodes[node.Name] && (!Removing(node) || g.Machine(node) != nil) {
			joined++
		}
	}
	return max(0, g.Target-joined)
}

// expectedNodes returns the Nodes as they will be soon: new nodes are ready, and nodes that are
// being removed are gone. The scheduler places no pods on either kind now, but it counts them when
// it spreads pods.
func (c *Cluster) expectedNodes(now time.Time) []*corev1.Node {
	var nodes []*corev1.Node
	for _, node := range c.Nodes {
		if Removing(node) {
			continue
		}
		g := c.GroupOf(node.Name)
		if g != nil && now.Sub(node.CreationTimestamp.Time) < g.Options.Provision && !node.Spec.Unschedulable && !lost(node) {
			node = fresh(node.DeepCopy())
			if g.Template != nil { // other programs may have taints for new nodes, too
				node.Spec.Taints = g.Template.Spec.Taints
			}
		}
		nodes = append(nodes, node)
	}
	return nodes
}

// lost reports whether a node's Ready condition is Unknown.
func lost(node *corev1.Node) bool {
	return slices.ContainsFunc(node.Status.Conditions, func(c corev1.NodeCondition) bool {
		return c.Type == corev1.NodeReady && c.Status == corev1.ConditionUnknown
	})
}

// GroupOf returns the group that a node is in, or nil.
func (c *Cluster) GroupOf(node string) *Group {
	for i := range c.Groups {
		if c.Groups[i].Nodes[node] {
			return &c.Groups[i]
		}
	}
	return nil
}

// Removing reports whether a Node has [TaintRemoving].
func Removing(node *corev1.Node) bool {
	return slices.ContainsFunc(node.Spec.Taints, func(t corev1.Taint) bool { return t.Key == TaintRemoving })
}

// expected returns copies of a group's template, numbered from first to last-1.
func (g *Group) expected(first, last int) []*corev1.Node {
	var out []*corev1.Node
	for i := first; i < last && g.Template != nil; i++ {
		node := g.Template.DeepCopy()
		node.Name = "new " + g.ID + " " + strconv.Itoa(i) // no real Node can have this name
		if node.Labels == nil {
			node.Labels = map[string]string{}
		}
		node.Labels[corev1.LabelHostname] = node.Name
		out = append(out, node)
	}
	return out
}
