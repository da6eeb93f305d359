package partition

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/mootkube/moot/testbed/harness"
)

// partition has the two sides of the cluster, and the objects that both sides edit.
type partition struct {
	*harness.Space
	left, right []string
	doomed      *harness.Space // the namespace that the left side deletes
}

// PartitionAndMerge partitions the nodes into two sets for a while and makes conflicting edits:
//
//   - different fields of the same object, and the same field
//   - a delete against an update, and a create against a create
//   - a namespace deletion against a create in that namespace
//   - a finalizer removed on each side
//   - a scale against a scale
//
// After the partition heals, the digests must be equal, every Deployment must have exactly its
// desired replicas, nothing else may run, and every node must list the losing values.
func PartitionAndMerge(ctx context.Context, b *harness.Bed, left, right []string, duration time.Duration) error {
	s, err := preparePartition(ctx, b, left, right)
	if err != nil {
		return err
	}
	end := time.NewTimer(duration)
	defer end.Stop()
	if err := b.Cut(ctx, left, right); err != nil {
		return err
	}
	if err := s.whilePartitioned(ctx); err != nil {
		return err
	}
	select {
	case <-end.C:
	case <-ctx.Done():
		return ctx.Err()
	}
	began := time.Now()
	if err := b.Heal(ctx); err != nil {
		return err
	}
	if err := b.WaitConverged(ctx); err != nil {
		return err
	}
	b.Printf("%s | %s partitioned for %s or more: equal digests %s after it healed",
		strings.Join(left, ","), strings.Join(right, ","), harness.Seconds(duration), harness.Seconds(time.Since(began)))
	// Run all checks, because one failure may explain another.
	var broken error
	for _, check := range []func(context.Context) error{s.mergedFields, s.mergedIncarnations, s.mergedNamespace, s.mergedReplicas, s.mergedAddresses, s.conflictsReported} {
		broken = errors.Join(broken, check(ctx))
	}
	if broken != nil {
		return broken
	}
	if _, err := b.SameDigest(ctx, b.Nodes); err != nil {
		return err
	}
	return s.End(ctx, left[0])
}

// preparePartition creates the objects that both sides start with.
func preparePartition(ctx context.Context, b *harness.Bed, left, right []string) (*partition, error) {
	via := left[0]
	sp, err := b.NewSpace(ctx, "split", via)
	if err != nil {
		return nil, err
	}
	s := &partition{Space: sp, left: left, right: right}
	if s.doomed, err = b.NewSpace(ctx, "split-doomed", via); err != nil {
		return nil, err
	}
	for name, data := range map[string]map[string]string{
		"fields": {"a": "before", "b": "before"}, "field": {"x": "before"}, "deleted": {"x": "before"}, "finalized": {},
	} {
		if err := s.Config(ctx, via, name, data); err != nil {
			return nil, err
		}
	}
	if err := finalizers(ctx, s.Space, via, "finalized", "moot.example/left", "moot.example/right"); err != nil {
		return nil, err
	}
	c, err := b.Client(via)
	if err != nil {
		return nil, err
	}
	if err := c.CoreV1().ConfigMaps(s.Name).Delete(ctx, "finalized", metav1.DeleteOptions{}); err != nil {
		return nil, fmt.Errorf("delete finalized: %w", err)
	}
	for name, replicas := range map[string]int32{"scaled": 2, "steady": 3} {
		if err := s.Deploy(ctx, via, name, replicas); err != nil {
			return nil, err
		}
	}
	for _, name := range []string{"scaled", "steady"} {
		if err := s.Settle(ctx, via, name, b.Nodes); err != nil {
			return nil, err
		}
	}
	_, err = b.SameDigest(ctx, b.Nodes)
	return s, err
}

// finalizers replaces a ConfigMap's finalizers.
func finalizers(ctx context.Context, s *harness.Space, via, name string, want ...string) error {
	c, err := s.Client(via)
	if err != nil {
		return err
	}
	patch, err := json.Marshal(map[string]any{"metadata": map[string]any{"finalizers": want}})
	if err != nil {
		return err
	}
	_, err = c.CoreV1().ConfigMaps(s.Name).Patch(ctx, name, types.MergePatchType, patch, metav1.PatchOptions{})
	if err != nil {
		return fmt.Errorf("set finalizers of %s on %s: %w", name, via, err)
	}
	return nil
}

// whilePartitioned edits on both sides, always the left first, and checks that each side works
// independently.
func (s *partition) whilePartitioned(ctx context.Context) error {
	l, r := s.left[0], s.right[0]
	for _, side := range [][]string{s.left, s.right} {
		leader, err := s.OneLeader(ctx, side)
		if err != nil {
			return err
		}
		s.Printf("partitioned: %s leads %s", leader, strings.Join(side, ","))
	}
	lc, err := s.Client(l)
	if err != nil {
		return err
	}
	late := &corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Name: "late"}, Data: map[string]string{"x": "late"}}
	steps := []func() error{
		func() error { return s.Patch(ctx, l, "fields", map[string]string{"a": "left"}) },
		func() error { return s.Patch(ctx, r, "fields", map[string]string{"b": "right"}) },
		func() error { return s.Patch(ctx, l, "field", map[string]string{"x": "left"}) },
		func() error { return s.Patch(ctx, r, "field", map[string]string{"x": "right"}) },
		func() error { return lc.CoreV1().ConfigMaps(s.Name).Delete(ctx, "deleted", metav1.DeleteOptions{}) },
		func() error { return s.Patch(ctx, r, "deleted", map[string]string{"x": "too late"}) },
		func() error { return s.Config(ctx, l, "created", map[string]string{"side": "left"}) },
		func() error { return s.Config(ctx, r, "created", map[string]string{"side": "right"}) },
		func() error { return finalizers(ctx, s.Space, l, "finalized", "moot.example/right") },
		func() error { return finalizers(ctx, s.Space, r, "finalized", "moot.example/left") },
		func() error { return s.Scale(ctx, l, "scaled", 3) },
		func() error { return s.Scale(ctx, r, "scaled", 4) },
		func() error { return s.deleteDoomed(ctx, l) },
		func() error {
			c, err := s.Client(r)
			if err == nil {
				_, err = c.CoreV1().ConfigMaps(s.doomed.Name).Create(ctx, late, metav1.CreateOptions{})
			}
			return err
		},
		func() error { return s.expose(ctx, l, "twice-left") },
		func() error { return s.expose(ctx, r, "twice-right") },
		func() error { return s.Deploy(ctx, l, "only-left", 1) },
		func() error { return s.Deploy(ctx, r, "only-right", 1) },
		func() error { return s.Settle(ctx, l, "only-left", s.left) },
		func() error { return s.Settle(ctx, r, "only-right", s.right) },
	}
	for i, step := range steps {
		if err := step(); err != nil {
			return fmt.Errorf("during the partition, step %d: %w", i+1, err)
		}
	}
	return nil
}

// deleteDoomed deletes the namespace and waits until it is gone on that side.
func (s *partition) deleteDoomed(ctx context.Context, via string) error {
	if err := s.doomed.End(ctx, via); err != nil {
		return err
	}
	return s.noNamespace(ctx, via)
}

func (s *partition) noNamespace(ctx context.Context, via string) error {
	c, err := s.Client(via)
	if err != nil {
		return err
	}
	return s.Eventually(ctx, "namespace "+s.doomed.Name+" is gone on "+via, func(ctx context.Context) error {
		ns, err := c.CoreV1().Namespaces().Get(ctx, s.doomed.Name, metav1.GetOptions{})
		if apierrors.IsNotFound(err) {
			return nil
		}
		if err == nil {
			err = fmt.Errorf("it still exists, %s: %+v", ns.Status.Phase, ns.Status.Conditions)
		}
		return err
	})
}

// mergedFields checks the objects whose fields were edited.
func (s *partition) mergedFields(ctx context.Context) error {
	for _, node := range s.Nodes {
		got, err := s.Data(ctx, node, "fields")
		if err != nil {
			return err
		}
		if got["a"] != "left" || got["b"] != "right" {
			return fmt.Errorf("edits of different fields, on %s: %v", node, got)
		}
		if got, err = s.Data(ctx, node, "field"); err != nil {
			return err
		}
		if got["x"] != "right" {
			return fmt.Errorf("edits of the same field, on %s: %v, the right side's was the later", node, got)
		}
	}
	s.Printf("same object, different fields: both kept; same field: the later kept")
	if err := listed(ctx, s.Space, s.Nodes, "configmaps", "field", "left"); err != nil {
		return err
	}
	s.Printf("the earlier one is listed on every node")
	return nil
}

// mergedIncarnations checks the objects that were created and deleted.
func (s *partition) mergedIncarnations(ctx context.Context) error {
	for _, node := range s.Nodes {
		for _, name := range []string{"deleted", "finalized"} {
			got, err := s.Data(ctx, node, name)
			if err != nil {
				return err
			}
			if got != nil {
				return fmt.Errorf("%s exists on %s: %v", name, node, got)
			}
		}
		got, err := s.Data(ctx, node, "created")
		if err != nil {
			return err
		}
		if got["side"] != "left" {
			return fmt.Errorf("created on both sides, on %s: %v, the left side's was the older", node, got)
		}
	}
	for name, lost := range map[string]string{"deleted": "too late", "created": "right"} {
		if err := listed(ctx, s.Space, s.Nodes, "configmaps", name, lost); err != nil {
			return err
		}
	}
	s.Printf("deleted against updated: deleted; created against created: the older kept; both listed; finalizers: gone")
	return nil
}

// mergedNamespace checks the objects created in a namespace that the other side deleted.
func (s *partition) mergedNamespace(ctx context.Context) error {
	for _, node := range s.Nodes {
		if err := s.noNamespace(ctx, node); err != nil {
			return err
		}
		if err := s.Eventually(ctx, "what was created in the namespace is gone on "+node, func(ctx context.Context) error {
			got, err := s.doomed.Data(ctx, node, "late")
			if err == nil && got != nil {
				err = fmt.Errorf("it still exists: %v", got)
			}
			return err
		}); err != nil {
			return err
		}
	}
	if err := listed(ctx, s.doomed, s.Nodes, "configmaps", "late", "late"); err != nil {
		return err
	}
	s.Printf("namespace deleted against a create in it: both gone, the created one listed")
	return nil
}

// mergedReplicas checks the Deployments and the containers that actually run.
func (s *partition) mergedReplicas(ctx context.Context) error {
	for _, name := range []string{"scaled", "steady", "only-left", "only-right"} {
		for _, node := range s.Nodes {
			if err := s.Settle(ctx, node, name, s.Nodes); err != nil {
				return err
			}
		}
	}
	c, err := s.Client(s.left[0])
	if err != nil {
		return err
	}
	d, err := c.AppsV1().Deployments(s.Name).Get(ctx, "scaled", metav1.GetOptions{})
	if err != nil {
		return err
	}
	if *d.Spec.Replicas != 4 {
		return fmt.Errorf("scaled to 3 and later to 4: %d", *d.Spec.Replicas)
	}
	if err := listed(ctx, s.Space, s.Nodes, "deployments", "scaled", "3"); err != nil {
		return err
	}
	if err := noStrays(ctx, s.Bed); err != nil {
		return err
	}
	s.Printf("scaled against scaled: the later, listed; every Deployment has exactly the pods it declares, and nothing else runs")
	return nil
}

// conflictsReported checks the Events about the conflicts.
func (s *partition) conflictsReported(ctx context.Context) error {
	for _, name := range []string{"field", "scaled"} {
		if err := waitConflictEvent(ctx, s.Space, s.left[0], name); err != nil {
			return err
		}
	}
	s.Printf("an Event on the object reports each")
	return nil
}

// noStrays waits until each node runs exactly as many web app containers as it has such pods, in
// all namespaces.
func noStrays(ctx context.Context, b *harness.Bed) error {
	return b.Eventually(ctx, "no containers without a pod", func(ctx context.Context) error {
		for _, node := range b.Nodes {
			c, err := b.Client(node)
			if err != nil {
				return err
			}
			all, err := c.CoreV1().Pods("").List(ctx, metav1.ListOptions{FieldSelector: "spec.nodeName=" + node})
			if err != nil {
				return err
			}
			want := 0
			for _, p := range all.Items {
				if strings.HasPrefix(p.Spec.Containers[0].Image, "moot.example/") && p.Status.Phase == corev1.PodRunning {
					want++
				}
			}
			out, err := b.On(ctx, node, nil, "sh", "-c", "pgrep -x web | wc -l")
			if err != nil {
				return err
			}
			if out != fmt.Sprint(want) {
				return fmt.Errorf("%s runs %s containers, there are %d pods for it", node, out, want)
			}
		}
		return nil
	})
}
