package consistency

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/mootkube/moot/testbed/harness"
)

const (
	soakLap     = 5 * time.Minute // time between checks; a check needs all calls in memory
	soakWrites  = 20              // per second, while several nodes fail
	longestRest = 20 * time.Second
)

// Soak injects random faults into one cluster for a long time, in alternating laps. In one kind of
// lap, one node fails at a time and responses must be consistent with a single etcd. In the other,
// several nodes fail and no acknowledged write may be lost. The same seed gives the same faults,
// but the affected nodes depend on the leader.
func Soak(ctx context.Context, b *harness.Bed, d time.Duration, seed uint64) error {
	began := time.Now()
	for lap := uint64(1); time.Since(began) < d; lap++ {
		length := min(soakLap, d-time.Since(began))
		b.Printf("lap %d, %s after the start, seed %d", lap, time.Since(began).Round(time.Second), seed)
		var err error
		if lap%2 == 1 {
			err = consistent(ctx, b, length, failAtRandom(b, rand.New(rand.NewPCG(seed, lap))), seed+lap)
		} else {
			err = Chaos(ctx, b, length, soakWrites, seed+lap, false)
		}
		if err != nil {
			return fmt.Errorf("lap %d: %w", lap, err)
		}
	}
	b.Printf("no violation in %s", time.Since(began).Round(time.Second))
	return nil
}

// failAtRandom fails one node at a time, the leader as often as any other.
func failAtRandom(b *harness.Bed, rnd *rand.Rand) failing {
	return func(stop, ctx context.Context, state *harness.Power) error {
		for stop.Err() == nil {
			victim, err := b.OneLeader(ctx, b.Nodes)
			if err != nil {
				return err
			}
			if others := b.Others(victim); rnd.IntN(2) == 0 {
				victim = others[rnd.IntN(len(others))]
			}
			faults := append(faultsOf(b, victim, state), without(b, "without power", victim, b.Crash, state), without(b, "stopped", victim, b.Stop, state))
			if err := fail(stop, ctx, b, victim, faults[rnd.IntN(len(faults))], aWhile(rnd)); err != nil {
				return err
			}
			select {
			case <-time.After(aWhile(rnd)):
			case <-stop.Done():
			}
		}
		return nil
	}
}

func aWhile(rnd *rand.Rand) time.Duration { return time.Duration(rnd.Int64N(int64(longestRest))) }
