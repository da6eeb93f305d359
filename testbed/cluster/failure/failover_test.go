package failure

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"

	"github.com/mootkube/moot/testbed/harness"
)

// DeadNode crashes a follower that runs pods of a Deployment. It measures when all other nodes have
// removed it from the Service, and when the pods run elsewhere. It repeats this for several rounds.
func DeadNode(ctx context.Context, b *harness.Bed, rounds int) error {
	s, err := b.NewSpace(ctx, "dead-node", b.Nodes[0])
	if err != nil {
		return err
	}
	// One replica per node; the scheduler spreads them.
	if err := s.Deploy(ctx, b.Nodes[0], "web", int32(len(b.Nodes))); err != nil {
		return err
	}
	var out, elsewhere []time.Duration
	for range rounds {
		if err := s.Settle(ctx, b.Nodes[0], "web", b.Nodes); err != nil {
			return err
		}
		victim, err := follower(ctx, s, "web")
		if err != nil {
			return err
		}
		gone, moved, err := crashAndWatch(ctx, s, victim, "web")
		if err != nil {
			return err
		}
		out, elsewhere = append(out, gone), append(elsewhere, moved)
		if err := b.Start(ctx, victim); err != nil {
			return err
		}
		if err := b.WaitConverged(ctx); err != nil {
			return err
		}
	}
	b.Printf("crash of a node to out of the Service on every other: median %s of %d (%s)", harness.Seconds(harness.Median(out)), rounds, harness.Durations(out))
	b.Printf("crash of a node to its pods ready elsewhere:          median %s of %d (%s), slowest %s",
		harness.Seconds(harness.Median(elsewhere)), rounds, harness.Durations(elsewhere), harness.Seconds(slices.Max(elsewhere)))
	b.Limit("out of the Service", harness.Median(out), 3*time.Second)
	b.Limit("ready elsewhere", harness.Median(elsewhere), 10*time.Second)
	if err := s.Settle(ctx, b.Nodes[0], "web", b.Nodes); err != nil {
		return err
	}
	return s.End(ctx, b.Nodes[0])
}

// follower returns a node that runs a pod of the Deployment and is not the leader.
func follower(ctx context.Context, s *harness.Space, name string) (string, error) {
	leader, err := s.OneLeader(ctx, s.Nodes)
	if err != nil {
		return "", err
	}
	pods, err := s.Pods(ctx, leader, name)
	if err != nil {
		return "", err
	}
	for _, p := range pods {
		if p.Spec.NodeName != leader {
			return p.Spec.NodeName, nil
		}
	}
	return "", fmt.Errorf("all pods of %s are on the leader: %s", name, harness.Describe(pods))
}

// crashAndWatch measures from the moment before the crash.
func crashAndWatch(ctx context.Context, s *harness.Space, victim, name string) (gone, moved time.Duration, err error) {
	rest := s.Others(victim)
	began := time.Now()
	if err := s.Crash(ctx, victim); err != nil {
		return 0, 0, err
	}
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error {
		for _, node := range rest {
			if err := s.OutOfService(ctx, node, victim, name); err != nil {
				return err
			}
		}
		gone = time.Since(began)
		return nil
	})
	g.Go(func() error {
		err := s.Every(ctx, 50*time.Millisecond, "pods of "+victim+" ready elsewhere", func(ctx context.Context) error {
			pods, err := s.Pods(ctx, rest[0], name)
			if err != nil {
				return err
			}
			well := 0
			for _, p := range pods {
				if harness.Ready(p) && p.Spec.NodeName != victim {
					well++
				}
			}
			if well < len(s.Nodes) {
				return fmt.Errorf("%d of %d: %s", well, len(s.Nodes), harness.Describe(pods))
			}
			return nil
		})
		moved = time.Since(began)
		return err
	})
	err = g.Wait()
	return gone, moved, err
}

// Ways to lose the leader.
const (
	LeaderCrash = "crash" // of the node
	LeaderKill  = "kill"  // of the daemon
	LeaderStop  = "stop"  // of the daemon, by SIGTERM
	LeaderLeave = "leave" // of the node, permanently; it rejoins as a new machine
)

// LeaderGoes removes the leader in the given way and measures how long it takes until the
// controllers act again. It creates Deployments continuously; the longest gap between new
// ReplicaSets ends with the next leader's first action. It repeats this for several rounds.
func LeaderGoes(ctx context.Context, b *harness.Bed, way string, rounds int) error {
	var acted, idle, named []time.Duration
	for range rounds {
		took, err := leaderGoes(ctx, b, way)
		if err != nil {
			return fmt.Errorf("leader failover by %s: %w", way, err)
		}
		acted, idle, named = append(acted, took.acted), append(idle, took.idle), append(named, took.named)
	}
	b.Printf("leader failover, %-5s: to the next leader's first action median %s of %d (%s), nobody acted for %s (%s); named by all survivors after median %s (%s)",
		way, harness.Seconds(harness.Median(acted)), rounds, harness.Durations(acted), harness.Seconds(harness.Median(idle)), harness.Durations(idle), harness.Seconds(harness.Median(named)), harness.Durations(named))
	limit := 3 * time.Second
	if way == LeaderStop || way == LeaderLeave {
		limit = time.Second
	}
	b.Limit("the next leader acts after "+way, harness.Median(acted), limit)
	return nil
}

// handover is how long one change of leaders took.
type handover struct {
	acted time.Duration // until the next leader's first action
	idle  time.Duration // with no action by either; a leader that stops gracefully acts until it hands over
	named time.Duration // until all survivors agreed on the next leader
}

func leaderGoes(ctx context.Context, b *harness.Bed, way string) (took handover, err error) {
	old, err := b.OneLeader(ctx, b.Nodes)
	if err != nil {
		return took, err
	}
	rest := b.Others(old)
	s, err := b.NewSpace(ctx, "failover", rest[0])
	if err != nil {
		return took, err
	}
	work, err := startWork(ctx, s, rest[0])
	if err != nil {
		return took, err
	}
	defer work.end()
	if err := work.next(ctx, time.Time{}); err != nil {
		return took, err
	}
	began := time.Now()
	var back func() error
	g, gctx := errgroup.WithContext(ctx)
	g.Go(func() error {
		var err error
		back, err = remove(ctx, b, old, way) // back is called after the group has ended
		return err
	})
	g.Go(func() error {
		_, err := b.OneLeader(gctx, rest)
		took.named = time.Since(began)
		return err
	})
	if err := g.Wait(); err != nil {
		return took, err
	}
	if err := work.next(ctx, began.Add(took.named)); err != nil {
		return took, err
	}
	took.acted, took.idle = work.end().afterLongestGap(began)
	if err := back(); err != nil {
		return took, err
	}
	if err := b.WaitConverged(ctx); err != nil {
		return took, err
	}
	return took, s.End(ctx, rest[0])
}

// remove takes down a node or its daemon, and returns a function that brings it back.
func remove(ctx context.Context, b *harness.Bed, node, way string) (back func() error, err error) {
	back = func() error { return b.Start(ctx, node) }
	switch way {
	case LeaderCrash:
		return back, b.Crash(ctx, node)
	case LeaderKill:
		return back, b.Kill(ctx, node)
	case LeaderStop:
		return back, b.Stop(ctx, node)
	case LeaderLeave:
		_, err := b.On(ctx, node, nil, "moot", "leave")
		return func() error { return b.Rejoin(ctx, node) }, err
	}
	return nil, fmt.Errorf("unknown failure mode %q", way)
}

// uids maps each pod's UID to its node, container IDs and restart counts.
func uids(pods []corev1.Pod) map[string]string {
	out := map[string]string{}
	for _, p := range pods {
		var containers []string
		for _, c := range p.Status.ContainerStatuses {
			containers = append(containers, fmt.Sprintf("%s, %d restarts", c.ContainerID, c.RestartCount))
		}
		out[string(p.UID)] = p.Spec.NodeName + " " + strings.Join(containers, " ")
	}
	return out
}
