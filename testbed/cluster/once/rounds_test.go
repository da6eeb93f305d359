package once

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"

	"github.com/mootkube/moot/testbed/harness"
	"github.com/mootkube/moot/testbed/heartbeat"
)

const (
	longPause = time.Minute
	// The bounds are generous, as several clusters may share the machine. Times are printed.
	faultBound  = 90 * time.Second  // until all pods run on a side that may run them
	repairBound = 150 * time.Second // until the cluster is healthy and all pods run
)

// OnceRounds injects random faults, round after round. No identity may run twice, or
// stay down while a side may run it. It stops at the first round that fails.
func OnceRounds(ctx context.Context, b *harness.Bed, r Rounds) error {
	if len(b.Nodes) < 3 || r.First > r.Last {
		return errors.New("this needs at least three nodes and one round")
	}
	rounds, err := r.remaining(len(b.Nodes))
	if err != nil {
		return err
	}
	return onceParts(ctx, b, oncePart{fmt.Sprintf("%d rounds to go", len(rounds)), func(o *onceBed, ctx context.Context) error {
		sets, ids := o.onePerNode()
		sets = append(sets, workload{name: "db", class: harness.CSIClass}, workload{kind: kindDeployment, name: "single", policy: "once"})
		ids = append(ids, "db-0", "single")
		if err := harness.InTurn(ctx, o.InstallCSI, o.launch(sets...)); err != nil {
			return err
		}
		for _, round := range rounds {
			plan := planRound(r.Seed, round, o.Nodes)
			title := r.label(len(o.Nodes), round) + plan.String()
			o.note("%s", title)
			measured, err := o.playRound(ctx, round, plan, ids)
			if err != nil {
				return fmt.Errorf("%s: %w", title, err)
			}
			o.Printf("  %s: %s", title, measured)
			if err := r.record(title + ": " + measured); err != nil {
				return err
			}
		}
		return nil
	}})
}

func (o *onceBed) playRound(ctx context.Context, round int, plan roundPlan, ids []string) (string, error) {
	began := time.Now()
	// Each round has a new Job, because a Job's back-off doubles with each lost pod.
	job := workload{kind: kindJob, name: fmt.Sprintf("job-%d", round)}
	ids = append(slices.Clone(ids), job.name)
	faults, repairs := o.stepsOf(plan)
	if err := harness.InTurn(ctx, append([]harness.Step{o.launch(job), o.moveToPreferred(plan.victims())}, faults...)...); err != nil {
		return "", err
	}
	if err := o.endure(ctx, plan, ids); err != nil {
		return "", fmt.Errorf("during the fault: %w", err)
	}
	if err := harness.InTurn(ctx, repairs...); err != nil {
		return "", err
	}
	// A pod that survives a resume has to show in this round's log.
	settled := heartbeat.Now() + 2*resumeGrace
	settle := func(ctx context.Context) error { return elapse(settled - heartbeat.Now())(ctx) }
	if err := bounded(ctx, repairBound, o.waitHealthy, settle, o.runOn(o.Nodes, ids...), o.keptVolume("db-0")); err != nil {
		return "", fmt.Errorf("after the repair: %w", err)
	}
	overlap, err := o.log.check()
	if err != nil {
		return "", err
	}
	measured := fmt.Sprintf("%s; took %s; longest overlap after a pause so far %s", o.startedAfter(ids...), harness.Seconds(time.Since(began)), harness.Seconds(overlap))
	return measured, o.call(o.Nodes[0], "delete "+job.name, func(ctx context.Context, c kubernetes.Interface) error {
		opts := metav1.DeleteOptions{PropagationPolicy: new(metav1.DeletePropagationBackground)}
		if err := c.BatchV1().Jobs(o.Name).Delete(ctx, job.name, opts); !harness.Missing(err) {
			return err
		}
		return nil
	})(ctx)
}

// moveToPreferred moves the pods that prefer the nodes back there, so that faults hit pods.
func (o *onceBed) moveToPreferred(nodes []string) harness.Step {
	return func(ctx context.Context) error {
		_, ids := o.onePerNode()
		for i, node := range o.Nodes {
			if slices.Contains(nodes, node) && o.log.latest(ids[i], o.Nodes).Node != node {
				if err := o.deletePod(ids[i])(ctx); err != nil {
					return err
				}
			}
		}
		return nil
	}
}

func (o *onceBed) stepsOf(plan roundPlan) (faults, repairs []harness.Step) {
	add := func(fault, repair harness.Step) { faults, repairs = append(faults, fault), append(repairs, repair) }
	for i, f := range plan.faults {
		if i > 0 {
			add(o.lasts(plan.gap), elapse(plan.gap/2))
		}
		switch node := f.nodes[0]; f.kind {
		case faultPartition:
			add(o.isolate(f.nodes...), o.heal)
		case faultKill:
			add(o.kill(node), o.start(node))
		case faultReboot:
			add(o.crash(node), o.start(node))
		case faultPause:
			add(o.pause(node), o.resume(node))
		}
	}
	if plan.reverse {
		slices.Reverse(repairs)
	}
	return faults, repairs
}

// endure waits while the faults last. If most nodes are unaffected, they must run all pods. Whether
// a smaller group may do so depends on timing, so in that case the nodes' own status decides.
func (o *onceBed) endure(ctx context.Context, plan roundPlan, ids []string) error {
	if plan.early > 0 {
		return o.lasts(plan.early)(ctx)
	}
	side := o.Others(plan.victims()...)
	if 2*len(side) <= len(o.Nodes) {
		if err := o.lasts(pastReplacement)(ctx); err != nil {
			return err
		}
		side = slices.DeleteFunc(slices.Clone(o.Nodes), func(node string) bool {
			m, err := o.Membership(ctx, node)
			return err != nil || !m.RunOnce.Primary
		})
		o.note("primary by their status: %v", side)
	}
	if len(side) > 0 {
		// The leader renews the fence of a killed daemon, so its pods may stay.
		if err := bounded(ctx, faultBound, o.runOn(slices.Concat(side, plan.killed()), ids...)); err != nil {
			return err
		}
	}
	if plan.pauses() {
		return o.lasts(longPause)(ctx)
	}
	return nil
}

func bounded(ctx context.Context, d time.Duration, steps ...harness.Step) error {
	ctx, cancel := context.WithTimeoutCause(ctx, d, fmt.Errorf("not within %s", d))
	defer cancel()
	return harness.InTurn(ctx, steps...)
}
