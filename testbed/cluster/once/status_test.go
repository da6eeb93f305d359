package once

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"

	"github.com/mootkube/moot/testbed"
	"github.com/mootkube/moot/testbed/harness"
)

func (o *onceBed) pinned(node, pod string) harness.Step {
	return o.Reports(pod+" as pinned", func(s testbed.RunOnce) bool { return slices.Contains(s.Pinned, o.Name+"/"+pod) }, node)
}

// waitHealthy waits until all nodes are ready, accept pods and are in the primary component.
func (o *onceBed) waitHealthy(ctx context.Context) error {
	err := o.Every(ctx, 500*time.Millisecond, "all daemons are ready", func(ctx context.Context) error {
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
	return harness.InTurn(ctx, o.Component(o.Nodes...), o.call(o.Nodes[0], "all nodes accept pods", func(ctx context.Context, c kubernetes.Interface) error {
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
func (o *onceBed) tellsSide(node string) harness.Step {
	return func(ctx context.Context) error {
		out, err := o.On(ctx, node, nil, "moot", "status")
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
