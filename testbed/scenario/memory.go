package scenario

import (
	"context"
	"errors"
	"fmt"
	"strconv"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/mootkube/moot/testbed"
)

// SmallNode is the memory of the nodes that [Bed.Memory] needs, in bytes.
const SmallNode = 1 << 30

// Memory checks on a small node that the daemon's memory is reserved, and that a substitute which
// takes all memory yields to the node's other pods.
func (b *Bed) Memory(ctx context.Context) error {
	node := b.Nodes[0]
	s, err := b.space(ctx, "memory", node)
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
	hog := func(name string, mib int, annotations map[string]string) *corev1.Pod {
		return &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Name: name, Annotations: annotations}, Spec: corev1.PodSpec{
			NodeName: node, Containers: []corev1.Container{{
				Name: "hog", Image: testbed.DemoImage, Args: []string{"hog", "memory"}, Env: []corev1.EnvVar{{Name: "MEMORY", Value: strconv.Itoa(mib << 20)}},
			}},
		}}
	}
	substitute := map[string]string{"moot.local/substitute-for": "lost"}
	resident, small, large := hog("resident", 128, nil), hog("small", 8, substitute), hog("large", 2*SmallNode>>20, substitute)
	if err := errors.Join(s.createPods(ctx, node, resident, small), s.waitRunning(ctx, node, 0, resident, small), s.createPods(ctx, node, large)); err != nil {
		return err
	}
	for _, reason := range []string{"YieldedMemory", "WaitsForMemory"} {
		err := s.eventually(ctx, "the Event "+reason, func(ctx context.Context) error {
			events, err := c.CoreV1().Events(s.name).List(ctx, metav1.ListOptions{FieldSelector: "involvedObject.name=large,reason=" + reason})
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
	if err := s.waitRunning(ctx, node, 0, resident, small); err != nil {
		return fmt.Errorf("the large substitute pushed out another pod: %w", err)
	}
	return s.end(ctx, node)
}
