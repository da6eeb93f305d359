package consistency

import (
	"context"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/mootkube/moot/testbed/harness"
)

const (
	faultEvery    = time.Minute
	faultDuration = 15 * time.Second
)

// failing injects faults until stop, and repairs them all before it returns.
type failing func(stop, ctx context.Context, state *harness.Power) error

// Consistency runs clients on all nodes against the same objects for d, and checks that the
// responses are consistent with a single etcd. With faults, each minute the leader is in turn
// killed, paused, or partitioned from one other node. The nodes stay indirectly connected.
func Consistency(ctx context.Context, b *harness.Bed, d time.Duration, faults bool, seed uint64) error {
	if !faults {
		return consistent(ctx, b, d, nil, seed)
	}
	return consistent(ctx, b, d, func(stop, ctx context.Context, state *harness.Power) error { return failLeaders(stop, ctx, b, state) }, seed)
}

// consistent runs the clients and the check while fail, if not nil, injects faults.
func consistent(ctx context.Context, b *harness.Bed, d time.Duration, fail failing, seed uint64) error {
	state := &harness.Power{}
	o, err := observe(ctx, b, state, seed)
	if err != nil {
		return err
	}
	g, gctx := errgroup.WithContext(ctx)
	stop, cancel := context.WithTimeout(gctx, d)
	defer cancel()
	g.Go(func() error { return o.run(stop, gctx) })
	if fail != nil {
		g.Go(func() error { return fail(stop, gctx, state) })
	}
	if err := g.Wait(); err != nil {
		return err
	}
	if err := b.WaitConverged(ctx); err != nil {
		return err
	}
	return o.check(ctx)
}

// nodeFault is a temporary fault of a node.
type nodeFault struct {
	name     string
	do, undo func(context.Context) error
}

// faultsOf returns the possible faults of a node. A cluster of two nodes cannot stay connected
// through a partition.
func faultsOf(b *harness.Bed, node string, state *harness.Power) []nodeFault {
	faults := []nodeFault{
		without(b, "killed", node, b.Kill, state),
		{"paused", func(ctx context.Context) error { return b.Pause(ctx, node) }, func(ctx context.Context) error { return b.Resume(ctx, node) }},
	}
	if others := b.Others(node); len(others) > 1 {
		faults = append(faults, nodeFault{"partitioned from " + others[0], func(ctx context.Context) error {
			return b.Cut(ctx, []string{node}, others[:1])
		}, b.Heal})
	}
	return faults
}

// without returns a fault after which the node must be started again.
func without(b *harness.Bed, name, node string, take func(context.Context, ...string) error, state *harness.Power) nodeFault {
	return nodeFault{name, func(ctx context.Context) error {
		defer state.Set([]string{node})
		return take(ctx, node)
	}, func(ctx context.Context) error {
		defer state.Set(nil)
		return b.Start(ctx, node)
	}}
}

// fail applies a fault to a node for duration, or until stop.
func fail(stop, ctx context.Context, b *harness.Bed, node string, f nodeFault, duration time.Duration) error {
	b.Printf("%s is %s for %s", node, f.name, harness.Seconds(duration))
	if err := f.do(ctx); err != nil {
		return err
	}
	select {
	case <-time.After(duration):
	case <-stop.Done():
	}
	return f.undo(ctx)
}

// failLeaders applies each fault to the leader in turn until stop, and repairs them all before it
// returns.
func failLeaders(stop, ctx context.Context, b *harness.Bed, state *harness.Power) error {
	tick := time.NewTicker(faultEvery)
	defer tick.Stop()
	for n := 0; ; n++ {
		leader, err := b.OneLeader(ctx, b.Nodes)
		if err != nil {
			return err
		}
		faults := faultsOf(b, leader, state)
		if err := fail(stop, ctx, b, leader, faults[n%len(faults)], faultDuration); err != nil {
			return err
		}
		select {
		case <-tick.C:
		case <-stop.Done():
			return nil
		}
	}
}
