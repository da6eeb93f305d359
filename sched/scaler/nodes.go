package scaler

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"time"

	corev1 "k8s.io/api/core/v1"
	policyv1 "k8s.io/api/policy/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/mootkube/moot/sched/autoscale"
	"github.com/mootkube/moot/sched/nodes"
)

// shrink begins to remove a node that has not been needed for long enough, and reports
// whether there is one.
func (s *scaler) shrink(ctx context.Context, now time.Time, c autoscale.Cluster, status *Status) bool {
	var node *corev1.Node
	s.idle, node = autoscale.Shrink(ctx, s.pods, c, func(name string) bool { return name == s.cfg.Node || !s.alive(name) }, s.idle, now)
	for _, n := range c.Nodes {
		if since, ok := s.idle[n.Name]; ok {
			status.Nodes = append(status.Nodes, NodeStatus{Name: n.Name, Since: since, Until: since.Add(c.GroupOf(n.Name).Options.Unneeded)})
		}
	}
	if node == nil {
		return false
	}
	// If this leader fails, the taint tells the next one to continue.
	taints := append(append([]corev1.Taint{}, node.Spec.Taints...), corev1.Taint{
		Key: autoscale.TaintRemoving, Value: strconv.FormatInt(now.Unix(), 10), Effect: corev1.TaintEffectNoSchedule,
	})
	if err := s.taint(ctx, node, taints); err != nil {
		s.log.Warn("cannot start removing an unneeded node", "node", node.Name, "err", err)
		return false
	}
	s.log.Info("removing a node that is not needed", "node", node.Name, "since", s.idle[node.Name])
	s.events.Eventf(node, corev1.EventTypeNormal, "ScaleDown", "The node has not been needed for %s. Its pods move away, then its machine is deleted.", now.Sub(s.idle[node.Name]).Round(time.Second))
	return true
}

// taint replaces the taints of a Node, unless it has changed meanwhile.
func (s *scaler) taint(ctx context.Context, node *corev1.Node, taints []corev1.Taint) error {
	ctx, cancel := context.WithTimeout(ctx, writeTimeout)
	defer cancel()
	if _, err := s.client.CoreV1().Nodes().Patch(ctx, node.Name, types.MergePatchType, nodes.SetTaints(node, taints), metav1.PatchOptions{}); err != nil {
		return fmt.Errorf("taint node: %w", err)
	}
	return nil
}

// removeNodes continues the removal of tainted nodes, and reports whether there are any.
func (s *scaler) removeNodes(ctx context.Context, now time.Time, c *autoscale.Cluster, status *Status) bool {
	before := s.removing
	s.removing = map[string]time.Time{}
	for _, node := range c.Nodes {
		if !autoscale.Removing(node) {
			continue
		}
		since, ok := before[node.Name]
		if !ok {
			since = now
		}
		s.removing[node.Name] = since
		status.Nodes = append(status.Nodes, NodeStatus{Name: node.Name, Since: since, Removing: s.removeNode(ctx, now, c, node, since)})
	}
	return len(s.removing) > 0
}

// removeNode does the next step of a removal: evict the pods, delete the machine, remove the
// member. It returns a description of the progress.
func (s *scaler) removeNode(ctx context.Context, now time.Time, c *autoscale.Cluster, node *corev1.Node, since time.Time) string {
	var machine *autoscale.Instance
	g := c.GroupOf(node.Name)
	if g != nil {
		machine = g.Machine(node)
	}
	if machine == nil {
		if nodes.IsReady(node) && now.Sub(since) > 2*drainFor {
			return s.keepNode(ctx, node, "its machine runs, and the provider does not have it")
		}
		if err := s.cfg.Remove(ctx, node.Name); err != nil { // it is refused while the machine still runs
			return "its machine is deleted, waiting until it is off: " + err.Error()
		}
		s.log.Info("removed a node that is not needed", "node", node.Name)
		return "removed"
	}
	if why := s.needed(ctx, c, g, node); why != "" {
		return s.keepNode(ctx, node, why)
	}
	moves := autoscale.Moves(c.Pods, node.Name)
	if len(moves) == 0 {
		if err := s.delete(now, g, machine, func() error { return s.provider.Delete(ctx, g.ID, node) }); err != nil {
			return err.Error()
		}
		return "its machine is being deleted"
	}
	if now.Sub(since) > drainFor {
		return s.keepNode(ctx, node, fmt.Sprintf("its pods have not left it within %s", drainFor))
	}
	for _, pod := range moves {
		if pod.DeletionTimestamp != nil {
			continue
		}
		eviction := &policyv1.Eviction{
			ObjectMeta:    metav1.ObjectMeta{Namespace: pod.Namespace, Name: pod.Name},
			DeleteOptions: &metav1.DeleteOptions{Preconditions: metav1.NewUIDPreconditions(string(pod.UID))}, // not a successor with the same name
		}
		err := s.client.PolicyV1().Evictions(pod.Namespace).Evict(ctx, eviction)
		if err != nil && !apierrors.IsTooManyRequests(err) && !apierrors.IsNotFound(err) && !apierrors.IsConflict(err) { // a disruption budget may allow it later
			return fmt.Sprintf("evict pod %s/%s: %v", pod.Namespace, pod.Name, err)
		}
	}
	return fmt.Sprintf("%d pods have to leave it", len(moves))
}

// needed returns why a node must stay after all, or "". The cluster may have changed since this
// leader or a previous one decided to remove it.
func (s *scaler) needed(ctx context.Context, c *autoscale.Cluster, g *autoscale.Group, node *corev1.Node) string {
	if node.Name == s.cfg.Node {
		return "it leads the cluster now"
	}
	if !s.alive(node.Name) { // it may have data that no other member has
		return "its member does not answer"
	}
	if c.Minimal(g) {
		return fmt.Sprintf("the group %s has its minimum of %d nodes", g.ID, g.Min)
	}
	if what := c.Loss(node); what != "" {
		return what + " would be lost with it"
	}
	if pod := autoscale.StrandedPod(ctx, s.pods, *c, node); pod != "" {
		return fmt.Sprintf("pod %s has no place on other nodes", pod)
	}
	return ""
}

// keepNode cancels the removal of a node.
func (s *scaler) keepNode(ctx context.Context, node *corev1.Node, why string) string {
	taints := slices.DeleteFunc(append([]corev1.Taint{}, node.Spec.Taints...), func(t corev1.Taint) bool { return t.Key == autoscale.TaintRemoving })
	if err := s.taint(ctx, node, taints); err != nil {
		return err.Error()
	}
	s.idle = nil
	s.log.Info("cancelled the removal of a node", "node", node.Name, "why", why)
	s.events.Eventf(node, corev1.EventTypeNormal, "ScaleDownFailed", "The node stays: %s.", why)
	return "it stays: " + why
}
