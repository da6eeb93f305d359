package failure

import (
	"context"
	"errors"
	"fmt"
	"strconv"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/mootkube/moot/testbed"
	"github.com/mootkube/moot/testbed/harness"
)

// SmallNode is the memory of the nodes that [Bed.Memory] needs, in bytes.
const SmallNode = 1 << 30

// Either pod fits on a small node, but not both.
const residentMiB, largeMiB = 240, 280

// Memory checks on two small nodes that the daemon's memory is reserved, and that a substitute without
// requests yields to the node's other pods.
func Memory(ctx context.Context, b *harness.Bed) error {
	node, lost := b.Nodes[0], b.Nodes[1]
	if err := b.NodesOpen(ctx, node); err != nil {
		return err
	}
	s, err := b.NewSpace(ctx, "memory", node)
	if err != nil {
		return err
	}
	c, err := b.Client(node)
	if err != nil {
		return err
	}
	n, err := c.CoreV1().Nodes().Get(ctx, node, metav1.GetOptions{})
	if err != nil {
		return err
	}
	kept := (n.Status.Capacity.Memory().Value() - n.Status.Allocatable.Memory().Value()) >> 20
	b.Printf("%d MiB of %s are kept from pods", kept, n.Status.Capacity.Memory())
	if kept < 400 {
		return errors.New("no memory is reserved for the daemon")
	}
	hog := func(mib int) []corev1.Container {
		return []corev1.Container{{
			Name: "hog", Image: testbed.DemoImage, Args: []string{"hog", "memory"}, Env: []corev1.EnvVar{{Name: "MEMORY", Value: strconv.Itoa(mib << 20)}},
		}}
	}
	resident := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Name: "resident"}, Spec: corev1.PodSpec{NodeName: node, Containers: hog(residentMiB)}}
	large := harness.Deployment("large", map[string]string{"app": "large"}, 1)
	large.Spec.Template.Spec = corev1.PodSpec{Affinity: harness.PreferNode(lost), Containers: hog(largeMiB)}
	if _, err := c.AppsV1().Deployments(s.Name).Create(ctx, large, metav1.CreateOptions{}); err != nil {
		return err
	}
	if err := errors.Join(createPods(ctx, s, node, resident), waitRunning(ctx, s, node, 0, resident), s.Settle(ctx, node, "large", []string{lost})); err != nil {
		return err
	}
	if err := b.Crash(ctx, lost); err != nil {
		return err
	}
	for _, reason := range []string{"YieldedMemory", "WaitsForMemory"} {
		err := s.Eventually(ctx, "the Event "+reason, func(ctx context.Context) error {
			events, err := c.CoreV1().Events(s.Name).List(ctx, metav1.ListOptions{FieldSelector: "reason=" + reason})
			if err != nil || len(events.Items) == 0 {
				return errors.Join(err, errors.New("there is none"))
			}
			b.Printf("%s: %s", reason, events.Items[0].Message)
			return nil
		})
		if err != nil {
			return err
		}
	}
	if err := waitRunning(ctx, s, node, 0, resident); err != nil {
		return fmt.Errorf("the substitute pushed out another pod: %w", err)
	}
	if err := c.CoreV1().Pods(s.Name).Delete(ctx, resident.Name, metav1.DeleteOptions{}); err != nil {
		return err
	}
	if err := s.Settle(ctx, node, "large", []string{node}); err != nil {
		return err
	}
	b.Printf("the substitute started when there was room")
	return errors.Join(b.Start(ctx, lost), b.WaitConverged(ctx), s.End(ctx, node))
}
