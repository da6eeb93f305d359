package once

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/mootkube/moot/testbed"
	"github.com/mootkube/moot/testbed/harness"
)

// Once tests the main guarantees for workloads that must not run twice, on three or more nodes. It
// prints times but does not assert them.
func Once(ctx context.Context, b *harness.Bed) error {
	if err := b.InstallCSI(ctx); err != nil {
		return err
	}
	err := onceParts(ctx, b,
		oncePart{"an invalid policy is rejected", (*onceBed).invalidPolicy},
		oncePart{"a volume follows a deleted pod", (*onceBed).volumeFollows},
		oncePart{"a partition moves pods to the primary side", (*onceBed).partition},
		oncePart{"a frozen pod continues after all nodes were alone", (*onceBed).allAlone},
		oncePart{"a killed daemon keeps its pods", (*onceBed).killedDaemon},
		oncePart{"a planned stop keeps pods", (*onceBed).plannedStop})
	if err != nil {
		return err
	}
	return b.RemoveCSI(ctx)
}

func (o *onceBed) invalidPolicy(ctx context.Context) error {
	c, err := o.Client(o.Nodes[0])
	if err != nil {
		return err
	}
	err = workload{kind: kindDeployment, name: "invalid", policy: "twice"}.create(ctx, c, o.Name, "invalid.log")
	if err == nil {
		return errors.New("it was accepted")
	}
	if said := strings.ReplaceAll(err.Error(), o.Name, ""); !strings.Contains(said, "everywhere") || !strings.Contains(said, "once") {
		return fmt.Errorf("the message does not list the valid values: %w", err)
	}
	o.Printf("  %s", err)
	return nil
}

func (o *onceBed) volumeFollows(ctx context.Context) error {
	node := o.Nodes[0]
	return harness.InTurn(ctx,
		o.launch(workload{name: "db", prefers: node, class: harness.CSIClass}),
		o.KubectlStep(node, "cordon", node), o.deletePod("db-0"),
		o.runOn(o.Others(node), "db-0"), o.keptVolume("db-0"),
		o.KubectlStep(node, "uncordon", node))
}

func (o *onceBed) partition(ctx context.Context) error {
	leader, _, err := o.roles(ctx)
	if err != nil {
		return err
	}
	rest, ids := o.Others(leader), []string{"db-0", "job", "single", "claimant"}
	return harness.InTurn(ctx,
		o.launch(
			workload{name: "db", prefers: leader, class: harness.CSIClass},
			workload{kind: kindJob, name: "job", prefers: leader},
			workload{kind: kindDeployment, name: "single", prefers: leader, policy: "once"},
			workload{kind: kindDeployment, name: "claimant", prefers: leader, class: harness.CSIClass},
			workload{name: "local", prefers: leader, class: harness.LocalClass},
			workload{kind: kindDeployment, name: everywhere, prefers: leader}),
		o.pinned(leader, "local-0"), o.isolate(leader), o.moved(rest, ids...), o.runOn([]string{leader}, "local-0"),
		o.runOn(rest, everywhere), o.runOn([]string{leader}, everywhere),
		o.Component(rest...), o.Outside(leader), o.tellsSide(rest[0]), o.tellsSide(leader),
		o.Reports("db-0 as frozen", func(s testbed.RunOnce) bool { return slices.Contains(s.Frozen, o.Name+"/db-0") }, leader),
		o.event(leader, "db-0", "Frozen", ""), o.event(rest[0], "db-0", "Replaced", ""),
		o.heal, o.waitHealthy, o.runOn(rest, ids...), o.keptVolume("db-0", "claimant"),
		o.runOn([]string{leader}, "local-0"), o.startedOnce("local-0"))
}

// allAlone cuts all links, as a switch does when it reboots.
func (o *onceBed) allAlone(ctx context.Context) error {
	_, node, err := o.roles(ctx)
	if err != nil {
		return err
	}
	if err := o.launch(workload{name: "db", prefers: node}, workload{kind: kindJob, name: "job", prefers: node})(ctx); err != nil {
		return err
	}
	return o.undisturbed(ctx, []string{"db-0", "job"},
		o.inject("isolate each", o.Isolate, o.Nodes...),
		o.Reports("two frozen pods", func(s testbed.RunOnce) bool {
			return slices.Contains(s.Frozen, o.Name+"/db-0") && len(s.Frozen) >= 2
		}, node),
		o.fallSilent("db-0", "job"),
		o.heal, o.waitHealthy, o.event(node, "db-0", "Thawed", ""))
}

// killedDaemon kills the leader, so the next one has to renew its fence.
func (o *onceBed) killedDaemon(ctx context.Context) error {
	leader, other, err := o.roles(ctx)
	if err != nil {
		return err
	}
	if err := o.launch(workload{name: "db", prefers: leader, class: harness.CSIClass}, workload{kind: kindJob, name: "job", prefers: leader})(ctx); err != nil {
		return err
	}
	ids := []string{"db-0", "job"}
	return o.undisturbed(ctx, ids,
		o.kill(leader),
		o.Reports(leader+" as stalled", func(s testbed.RunOnce) bool { return slices.Contains(s.Stalled, leader) }, other),
		o.launchVia(other, workload{name: "meanwhile", prefers: other}), o.lasts(pastReplacement), o.runOn([]string{leader}, ids...),
		o.start(leader), o.waitHealthy)
}

// plannedStop stops the leader, which is the default tie-breaker.
func (o *onceBed) plannedStop(ctx context.Context) error {
	leader, _, err := o.roles(ctx)
	if err != nil {
		return err
	}
	return o.keepsPods(ctx,
		o.stop(leader), elapse(pastReplacement),
		o.Reports("that it is primary", func(s testbed.RunOnce) bool { return s.Primary }, o.Others(leader)...),
		o.start(leader), o.waitHealthy)
}

// keepsPods runs a pod on each node, which the steps must not disturb.
func (o *onceBed) keepsPods(ctx context.Context, steps ...harness.Step) error {
	sets, ids := o.onePerNode()
	if err := o.launch(sets...)(ctx); err != nil {
		return err
	}
	return o.undisturbed(ctx, ids, steps...)
}
