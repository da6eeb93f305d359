package scenario

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"

	"github.com/mootkube/moot/testbed"
)

// reports waits until each node's status meets a condition. It polls slowly, because each poll
// starts the large binary.
func (b *Bed) reports(what string, met func(testbed.RunOnce) bool, nodes ...string) step {
	return func(ctx context.Context) error {
		for _, node := range nodes {
			err := b.every(ctx, 1500*time.Millisecond, node+" reports "+what, func(ctx context.Context) error {
				m, err := b.Membership(ctx, node)
				if err == nil && (!m.RunOnce.Enforced || !met(m.RunOnce)) {
					err = fmt.Errorf("its status is %+v", m.RunOnce)
				}
				return err
			})
			if err != nil {
				return err
			}
		}
		return nil
	}
}

// component waits until exactly these nodes are the primary component.
func (b *Bed) component(nodes ...string) step {
	want := slices.Sorted(slices.Values(nodes))
	return b.reports(fmt.Sprint("the primary component ", want), func(s testbed.RunOnce) bool {
		return s.Primary && slices.Equal(slices.Sorted(slices.Values(s.Members)), want)
	}, nodes...)
}

// outside waits until the nodes report why they are not in the primary component.
func (b *Bed) outside(nodes ...string) step {
	return b.reports("why it is not primary", func(s testbed.RunOnce) bool { return !s.Primary && s.Why != "" }, nodes...)
}

func (o *onceBed) pinned(node, pod string) step {
	return o.reports(pod+" as pinned", func(s testbed.RunOnce) bool { return slices.Contains(s.Pinned, o.name+"/"+pod) }, node)
}

// waitHealthy waits until all nodes are ready, accept pods and are in the primary component.
func (o *onceBed) waitHealthy(ctx context.Context) error {
	err := o.every(ctx, 500*time.Millisecond, "all daemons are ready", func(ctx context.Context) error {
		status, err := o.Status(ctx)
		for _, n := range status.Nodes {
			if !n.Ready {
				return fmt.Errorf("%s is %s and not ready: %s%s", n.Name, n.Power, n.Text, n.Exit)
			}
		}
		return err
	})
	if err != nil {
		return err
	}
	return inTurn(ctx, o.component(o.Nodes...), o.call(o.Nodes[0], "all nodes accept pods", func(ctx context.Context, c kubernetes.Interface) error {
		nodes, err := c.CoreV1().Nodes().List(ctx, metav1.ListOptions{})
		if err != nil {
			return err
		}
		for _, n := range nodes.Items {
			if len(n.Spec.Taints) > 0 {
				return fmt.Errorf("%s has the taint %s", n.Name, n.Spec.Taints[0].Key)
			}
		}
		return nil
	}))
}

// roles returns the leader and one of its followers.
func (o *onceBed) roles(ctx context.Context) (leader, follower string, err error) {
	leader, err = o.OneLeader(ctx, o.Nodes)
	return leader, o.Others(leader)[0], err
}

// tellsSide fails unless the output of moot status shows which side a node is on.
func (o *onceBed) tellsSide(node string) step {
	return func(ctx context.Context) error {
		out, err := o.on(ctx, node, nil, "moot", "status")
		for line := range strings.Lines(out) {
			if strings.HasPrefix(line, "side ") {
				o.Printf("  status of %s: %s", node, strings.TrimSpace(line))
				return nil
			}
		}
		if err != nil {
			return err
		}
		return fmt.Errorf("moot status on %s names no side:\n%s", node, out)
	}
}
