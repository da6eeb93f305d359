package once

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/mootkube/moot/testbed"
	"github.com/mootkube/moot/testbed/harness"
)

// OnceMore tests the rarer cases on five nodes, whose daemons have --fence-reset=reboot.
func OnceMore(ctx context.Context, b *harness.Bed) error {
	return onceParts(ctx, b,
		oncePart{"kill and start disturb no pod", (*onceBed).quickRestarts},
		oncePart{"all daemons stop at once and keep their pods", (*onceBed).allStop},
		oncePart{"one broken link disturbs no pod", (*onceBed).brokenLink},
		oncePart{"annotations of workloads and namespaces", (*onceBed).annotations},
		oncePart{"a CronJob and a Lease stay on the primary side", (*onceBed).cronJobAndLease},
		oncePart{"the fence resets a node with a frozen pod", (*onceBed).fenceResets},
		oncePart{"the cluster shrinks to one node", (*onceBed).shrinks})
}

func (o *onceBed) quickRestarts(ctx context.Context) error {
	leader, follower, err := o.roles(ctx)
	if err != nil {
		return err
	}
	return o.keepsPods(ctx,
		o.kill(follower), o.start(follower), o.waitHealthy, o.lasts(pastReplacement),
		o.kill(leader), o.start(leader), o.waitHealthy, o.lasts(pastReplacement))
}

func (o *onceBed) allStop(ctx context.Context) error {
	return o.keepsPods(ctx, o.stop(o.Nodes...), elapse(pastReplacement), o.start(o.Nodes...), o.waitHealthy, elapse(pastReplacement))
}

func (o *onceBed) brokenLink(ctx context.Context) error {
	leader, follower, err := o.roles(ctx)
	if err != nil {
		return err
	}
	cut := func(ctx context.Context, ends ...string) error { return o.Cut(ctx, ends[:1], ends[1:]) }
	return o.keepsPods(ctx, o.inject("break the link", cut, leader, follower), o.lasts(2*pastReplacement), o.heal, o.waitHealthy)
}

func (o *onceBed) fenceResets(ctx context.Context) error {
	_, node, err := o.roles(ctx)
	if err != nil {
		return err
	}
	if err := o.launch(workload{name: "frozen", prefers: node})(ctx); err != nil {
		return err
	}
	err = o.FreezePod(ctx, node, o.log.latest("frozen-0", o.Nodes).UID)
	if errors.Is(err, errors.ErrUnsupported) {
		o.Printf("  skipped: this needs the freezer of cgroup v1")
		return nil
	}
	if err != nil {
		return err
	}
	// A frozen pod logs nothing, so the log cannot show a replacement that came too early.
	isOff := func(ctx context.Context) error {
		status, err := o.Status(ctx)
		if err == nil && status.Nodes[slices.Index(o.Nodes, node)].Power != testbed.NodeOff {
			err = fmt.Errorf("the pod was replaced before %s was reset", node)
		}
		return err
	}
	return harness.InTurn(ctx, o.isolate(node), o.moved(o.Others(node), "frozen-0"), isOff, o.heal, o.start(node), o.waitHealthy, o.runOn(o.Nodes, "frozen-0"))
}

// shrinks crashes one leader after the other. Of the last two nodes it crashes the
// follower, since the leader breaks the tie.
func (o *onceBed) shrinks(ctx context.Context) error {
	sets, ids := o.onePerNode()
	if err := o.launch(sets...)(ctx); err != nil {
		return err
	}
	var lost []string
	for left := o.Nodes; len(left) > 1; {
		victim, err := o.OneLeader(ctx, left)
		if err != nil {
			return err
		}
		if len(left) == 2 {
			victim = left[1-slices.Index(left, victim)]
		}
		lost = append(lost, victim)
		left = o.Others(lost...)
		if err := harness.InTurn(ctx, o.crash(victim), o.moved(left, ids...), o.Component(left...)); err != nil {
			return err
		}
	}
	return harness.InTurn(ctx, o.start(lost...), o.waitHealthy, o.runOn(o.Nodes, ids...))
}
