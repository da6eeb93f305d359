package consistency

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/mootkube/moot/testbed/harness"
)

// chaosConsistent makes Chaos fail on responses that a single etcd could not have given. That is
// not guaranteed when several nodes crash at once, as they do here.
const chaosConsistent = false

// Chaos writes through all nodes for d, perSecond times a second in total. Meanwhile it kills
// daemons and crashes nodes at random, but always leaves one node up. Then it starts all nodes and
// checks that every acknowledged write is present or listed as a conflict. The same seed gives the
// same faults. With observed, it also reports whether the responses were consistent with a single
// etcd.
func Chaos(ctx context.Context, b *harness.Bed, d time.Duration, perSecond float64, seed uint64, observed bool) error {
	b.Printf("chaos for %s: %.0f writes a second through %d nodes, seed %d", d, perSecond, len(b.Nodes), seed)
	s, err := b.NewSpace(ctx, "chaos", b.Nodes[0])
	if err != nil {
		return err
	}
	for i := range harness.ChaosShared {
		if err := s.Config(ctx, b.Nodes[0], fmt.Sprintf("shared-%d", i), nil); err != nil {
			return err
		}
	}
	if _, err := b.SameDigest(ctx, b.Nodes); err != nil {
		return err
	}
	log, state := harness.NewLedger(), &harness.Power{}
	var o *observers
	if observed {
		if o, err = observe(ctx, b, state, seed); err != nil {
			return err
		}
	}
	stop, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	g, gctx := errgroup.WithContext(ctx)
	var failed atomic.Int64
	interval := time.Duration(float64(len(b.Nodes)) / perSecond * float64(time.Second))
	for i := range b.Nodes {
		w := &harness.Writer{Space: s, Log: log, Power: state, Name: fmt.Sprintf("w%d", i), Rand: rand.New(rand.NewPCG(seed, uint64(i))), Failed: &failed}
		g.Go(func() error { return w.Run(stop, gctx, interval) })
	}
	if observed {
		g.Go(func() error { return o.run(stop, gctx) })
	}
	g.Go(func() error {
		defer cancel()
		return breakNodes(stop, gctx, b, state, rand.New(rand.NewPCG(seed, 1<<32)))
	})
	if err := g.Wait(); err != nil {
		return err
	}
	if err := b.WaitConverged(ctx); err != nil {
		return err
	}
	b.Printf("%d writes were not acknowledged", failed.Load())
	if err := log.Check(ctx, s, b.Nodes); err != nil {
		return err
	}
	if observed {
		if err := o.check(ctx); err != nil && (chaosConsistent || !errors.Is(err, errInconsistent)) {
			return err
		}
	}
	return s.End(ctx, b.Nodes[0])
}

// breakNodes takes nodes down and brings them back until stop, and then brings
// all back.
func breakNodes(stop, ctx context.Context, b *harness.Bed, state *harness.Power, rnd *rand.Rand) error {
	var down []string
	kills, crashes := 0, 0
	for stop.Err() == nil && ctx.Err() == nil {
		up := b.Others(down...)
		var err error
		switch n := rnd.IntN(4); {
		case len(down) > 0 && (n < 2 || len(up) == 1):
			back := down[rnd.IntN(len(down))]
			if err = b.Start(ctx, back); err == nil {
				down = slices.DeleteFunc(down, func(x string) bool { return x == back })
			}
		case n%2 == 0 && len(up) > 1:
			victim := up[rnd.IntN(len(up))]
			kills++
			down, err = append(down, victim), b.Kill(ctx, victim)
		case len(up) > 1:
			victim := up[rnd.IntN(len(up))]
			crashes++
			down, err = append(down, victim), b.Crash(ctx, victim)
		}
		state.Set(down)
		if err != nil {
			return fmt.Errorf("%d kills and %d crashes, down are %s: %w", kills, crashes, strings.Join(down, " "), err)
		}
		select {
		case <-time.After(time.Duration(rnd.IntN(8000)) * time.Millisecond):
		case <-stop.Done():
		case <-ctx.Done():
		}
	}
	if ctx.Err() != nil {
		return nil
	}
	b.Printf("%d daemons killed, %d nodes crashed", kills, crashes)
	if len(down) == 0 {
		return nil
	}
	return b.Start(ctx, down...)
}
