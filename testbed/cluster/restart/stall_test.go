package restart

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/mootkube/moot/testbed/harness"
)

const (
	// stallFor is longer than it takes to declare a node dead and to remove its endpoints.
	stallFor = 10 * time.Second
	// restartWindow is how long the members wait for a stopped daemon whose machine runs.
	restartWindow = time.Minute
)

// Stall silences daemons on machines that keep running, while clients send requests as in
// [Drop]. The members must see them as stalled, and no request may fail. A machine that loses
// power after its daemon was stopped must count as dead without the wait for a restart.
func Stall(ctx context.Context, b *harness.Bed, bound time.Duration, rate int) error {
	return underClients(ctx, b, bound, rate, (*drop).stalls)
}

func (d *drop) stalls() []fault {
	healthy := func(ctx context.Context) error {
		return errors.Join(d.WaitOneCluster(ctx, d.Nodes), d.backendsReady(ctx, d.Nodes))
	}
	type action = func(context.Context, ...string) error
	silence := func(node string, do, undo action) func(context.Context) error {
		return func(ctx context.Context) error {
			if err := do(ctx, node); err != nil {
				return err
			}
			return errors.Join(d.staysStalled(ctx, node), undo(ctx, node))
		}
	}
	stallAll := func(ctx context.Context, last ...string) error {
		if err := d.StallDaemon(ctx, d.Nodes...); err != nil {
			return err
		}
		select {
		case <-time.After(stallFor):
		case <-ctx.Done():
		}
		return d.ContinueDaemon(ctx, d.Others(last...)...)
	}
	return []fault{
		{"SIGSTOP of the leader's daemon", nothing, silence(d.leader, d.StallDaemon, d.ContinueDaemon), healthy},
		{"kill -9 of the daemon of a backend's node", nothing, silence(d.victim, d.Kill, d.Start), healthy},
		{"SIGSTOP of all daemons, and one stays stopped", nothing, silence(d.victim, stallAll, d.ContinueDaemon), healthy},
		{"SIGTERM of a daemon, then power loss", someTrouble, d.stopAndCrash, func(ctx context.Context) error { return d.backendsReady(ctx, d.Others(d.victim)) }},
		{"its return", nothing, func(ctx context.Context) error { return d.Start(ctx, d.victim) }, healthy},
	}
}

// staysStalled checks that the others see a node as stalled, have a leader, and leave its pods ready.
func (d *drop) staysStalled(ctx context.Context, node string) error {
	began := time.Now()
	stalled := func(ctx context.Context) error { return seenAs(ctx, d.Bed, node, "stalled") }
	if err := d.Eventually(ctx, node+" to be stalled", stalled); err != nil {
		return err
	}
	d.Printf("%s is stalled after %s", node, harness.Seconds(time.Since(began)))
	if _, err := d.OneLeader(ctx, d.Others(node)); err != nil {
		return err
	}
	return errors.Join(d.Holds(ctx, stallFor, node+" stays stalled", stalled), d.backendsReady(ctx, d.Nodes))
}

func (d *drop) stopAndCrash(ctx context.Context) error {
	stopped := time.Now()
	if err := d.Stop(ctx, d.victim); err != nil {
		return err
	}
	if err := d.Holds(ctx, stallFor/2, "the daemon is expected back", func(ctx context.Context) error { return seenAs(ctx, d.Bed, d.victim, "restarting") }); err != nil {
		return err
	}
	crashed := time.Now()
	if err := d.Crash(ctx, d.victim); err != nil {
		return err
	}
	if err := d.Eventually(ctx, d.victim+" to be dead", func(ctx context.Context) error { return seenAs(ctx, d.Bed, d.victim, "dead") }); err != nil {
		return err
	}
	d.Printf("%s is dead %s after the power loss", d.victim, harness.Seconds(time.Since(crashed)))
	if time.Since(stopped) >= restartWindow {
		return errors.New("the members waited for the restart")
	}
	return nil
}

// seenAs checks that all other nodes see a member in a state.
func seenAs(ctx context.Context, b *harness.Bed, node, state string) error {
	for _, via := range b.Others(node) {
		m, err := b.Membership(ctx, via)
		if err != nil {
			return err
		}
		seen := "unknown"
		for _, member := range m.Members {
			if member.Name == node {
				seen = member.State
			}
		}
		if seen != state {
			return fmt.Errorf("%s sees %s as %s; warnings: %s", via, node, seen, strings.Join(m.Warnings, "; "))
		}
	}
	return nil
}
