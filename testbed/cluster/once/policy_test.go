package once

import (
	"context"
	"fmt"
	"slices"
	"time"

	coordinationv1 "k8s.io/api/coordination/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes"

	"github.com/mootkube/moot/testbed/harness"
	"github.com/mootkube/moot/testbed/heartbeat"
	"github.com/mootkube/moot/testbed/history"
)

// policyDelay is how long a changed annotation may take to reach running pods.
const policyDelay = 10 * time.Second

// annotations sets the policy "once" on the namespace. It applies to existing and new Deployments,
// but not to a StatefulSet with its own policy.
func (o *onceBed) annotations(ctx context.Context) error {
	side, rest := o.Nodes[:2], o.Nodes[2:]
	return harness.InTurn(ctx,
		o.launch(workload{kind: kindDeployment, name: "older", prefers: side[0]}),
		o.KubectlStep(rest[0], "annotate", "namespace", o.Name, harness.PolicyAnnotation+"=once"), elapse(policyDelay),
		o.launch(
			workload{kind: kindDeployment, name: "newer", prefers: side[1]},
			workload{name: everywhere, prefers: side[0], policy: "everywhere"}),
		o.isolate(side...), o.moved(rest, "older", "newer", everywhere+"-0"), o.runOn(side, everywhere+"-0"),
		o.heal, o.waitHealthy, o.runOn(o.Nodes, "older", "newer", everywhere+"-0"))
}

func (o *onceBed) cronJobAndLease(ctx context.Context) error {
	side, rest := o.Nodes[:2], o.Nodes[2:]
	return harness.InTurn(ctx,
		o.launch(workload{kind: kindCronJob, name: "cron"}),
		o.createLease(side[0], "plain", nil), o.createLease(side[0], "limited", map[string]string{harness.PolicyAnnotation: "once"}),
		o.WaitConverged, o.isolate(side...), o.Component(rest...), o.Outside(side...), o.lasts(pastReplacement),
		o.call(rest[0], "write the annotated Lease", o.writeLease("limited")),
		o.call(side[0], "write a plain Lease", o.writeLease("plain")),
		o.leaseRefused(side[0], "limited"), o.startsOnlyOn(rest),
		o.heal, o.waitHealthy, o.call(side[0], "write the annotated Lease", o.writeLease("limited")))
}

// startsOnlyOn waits for the next start of a pod. None may start on other nodes.
func (o *onceBed) startsOnlyOn(nodes []string) harness.Step {
	return func(ctx context.Context) error {
		since := heartbeat.Now()
		err := o.await(ctx, "the next Job runs", []string{"cron"}, func(string) bool {
			return slices.ContainsFunc(o.log.runs, func(r history.Run) bool { return r.Started > since })
		})
		if err != nil {
			return err
		}
		return o.Holds(ctx, 10*time.Second, "Jobs run on one side", func(context.Context) error {
			err := o.log.read()
			for _, r := range o.log.runs {
				if r.Last > since && !slices.Contains(nodes, r.Node) {
					return fmt.Errorf("found %s", r)
				}
			}
			return err
		})
	}
}

func (o *onceBed) createLease(via, name string, annotations map[string]string) harness.Step {
	return o.call(via, "create Lease "+name, func(ctx context.Context, c kubernetes.Interface) error {
		lease := &coordinationv1.Lease{ObjectMeta: metav1.ObjectMeta{Name: name, Annotations: annotations}}
		if _, err := c.CoordinationV1().Leases(o.Name).Create(ctx, lease, metav1.CreateOptions{}); !harness.Exists(err) {
			return err
		}
		return nil
	})
}

func (o *onceBed) writeLease(name string) func(context.Context, kubernetes.Interface) error {
	return func(ctx context.Context, c kubernetes.Interface) error {
		patch := fmt.Appendf(nil, `{"spec":{"holderIdentity":"%d"}}`, heartbeat.Now())
		_, err := c.CoordinationV1().Leases(o.Name).Patch(ctx, name, types.MergePatchType, patch, metav1.PatchOptions{})
		return err
	}
}

func (o *onceBed) leaseRefused(via, name string) harness.Step {
	return func(ctx context.Context) error {
		c, err := o.Connect(via, harness.SendOnce)
		if err != nil {
			return err
		}
		switch err := o.writeLease(name)(ctx, c); {
		case err == nil:
			return fmt.Errorf("%s wrote Lease %s outside the primary component", via, name)
		case harness.Missing(err):
			return err
		default:
			o.Printf("  %s: %s", via, err)
			return nil
		}
	}
}
