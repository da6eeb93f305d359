package restart

import (
	"context"
	"errors"
	"fmt"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/mootkube/moot/testbed/caller"
	"github.com/mootkube/moot/testbed/harness"
)

// tolerance is how much clients may notice of a fault.
type tolerance int

const (
	nothing     tolerance = iota
	keptEnd               // persistent connections end with their pod
	someTrouble           // for a while
)

// fault is one failure or repair that happens while the clients run.
type fault struct {
	what    string
	allowed tolerance
	do      func(context.Context) error
	after   func(context.Context) error // waits for the expected state afterwards
}

func (d *drop) faults() []fault {
	waitHealthy := func(ctx context.Context) error {
		return errors.Join(d.WaitOneCluster(ctx, d.Nodes), d.backendsReady(ctx, d.Nodes))
	}
	without := func(node string) func(context.Context) error {
		return func(ctx context.Context) error { return d.backendsReady(ctx, d.Others(node)) }
	}
	restart := func(node string, end func(context.Context, ...string) error) func(context.Context) error {
		return func(ctx context.Context) error {
			if err := end(ctx, node); err != nil {
				return err
			}
			return d.Start(ctx, node)
		}
	}
	crash := func(node string) func(context.Context) error {
		return func(ctx context.Context) error { return d.Crash(ctx, node) }
	}
	start := func(node string) func(context.Context) error {
		return func(ctx context.Context) error { return d.Start(ctx, node) }
	}
	return []fault{
		{"nothing, for comparison", nothing, func(context.Context) error { return nil }, waitHealthy},
		{"a backend deleted gracefully", keptEnd, d.deleteBackend, waitHealthy},
		{"SIGTERM and start of the daemon of the clients' node", nothing, restart(d.client, d.Stop), waitHealthy},
		{"SIGTERM and start of the daemon of a backend's node", nothing, restart(d.victim, d.Stop), waitHealthy},
		{"SIGTERM and start of the leader's daemon", nothing, restart(d.leader, d.Stop), waitHealthy},
		{"kill -9 and start of the daemon of the clients' node", nothing, restart(d.client, d.Kill), waitHealthy},
		{"kill -9 and start of the daemon of a backend's node", nothing, restart(d.victim, d.Kill), waitHealthy},
		{"crash of a backend's node", someTrouble, crash(d.victim), without(d.victim)},
		{"its return", nothing, start(d.victim), waitHealthy},
		{"a backend's node unplugged", someTrouble, func(ctx context.Context) error { return d.Unplug(ctx, d.victim, false) }, without(d.victim)},
		{"the node plugged in again", nothing, func(ctx context.Context) error { return d.Plug(ctx, d.victim) }, waitHealthy},
		{"crash of the leader, which has a backend", someTrouble, d.crashLeader, without(d.leader)},
		{"the return of the old leader", nothing, start(d.leader), waitHealthy},
	}
}

// crashLeader crashes the original leader. It is the leader again by then, because the other
// daemons started later.
func (d *drop) crashLeader(ctx context.Context) error {
	if now, err := d.OneLeader(ctx, d.Nodes); err != nil || now != d.leader {
		return errors.Join(fmt.Errorf("%s leads, not %s", now, d.leader), err)
	}
	return d.Crash(ctx, d.leader)
}

func (d *drop) deleteBackend(ctx context.Context) error {
	c, err := d.Client(d.client)
	if err != nil {
		return err
	}
	pods, err := d.Pods(ctx, d.client, "web")
	if err != nil {
		return err
	}
	for _, p := range pods {
		if p.Spec.NodeName != d.victim {
			continue
		}
		if err := c.CoreV1().Pods(d.Name).Delete(ctx, p.Name, metav1.DeleteOptions{}); err != nil {
			return fmt.Errorf("delete %s: %w", p.Name, err)
		}
		return d.Eventually(ctx, p.Name+" gone", func(ctx context.Context) error {
			_, err := c.CoreV1().Pods(d.Name).Get(ctx, p.Name, metav1.GetOptions{})
			if err == nil {
				return errors.New("it is there")
			}
			if harness.Missing(err) {
				return nil
			}
			return err
		})
	}
	return fmt.Errorf("no backend is on %s: %s", d.victim, harness.Describe(pods))
}

// tryFault injects one fault into a healthy cluster, waits for recovery, and prints what each
// client noticed.
func (d *drop) tryFault(ctx context.Context, f fault, bound time.Duration) error {
	// Spread the persistent connections over the current backends.
	if _, err := d.take(ctx, "/renew"); err != nil {
		return err
	}
	if err := d.calm(ctx); err != nil {
		return err
	}
	if _, err := d.take(ctx, "/take"); err != nil {
		return err
	}
	began := time.Now()
	if err := f.do(ctx); err != nil {
		return err
	}
	if err := errors.Join(f.after(ctx), d.calm(ctx)); err != nil {
		return err
	}
	took := time.Since(began)
	reports, err := d.take(ctx, "/take")
	if err != nil {
		return err
	}
	d.Printf("%s, watched for %s:", f.what, harness.Seconds(took))
	var errs []error
	longest := time.Duration(0)
	for i, w := range d.asked {
		for j, r := range reports[i] {
			d.Printf("  %-24s %6d tries, %4d failed, %3d slow, no success for %7.3f s, disrupted for %7.3f s%s%s",
				w.Names[j], r.Tries, r.Failures, r.Slow, r.Gap.Seconds(), r.Spell.Seconds(), details(r), stall(w, r))
			if !w.Kept {
				longest = max(longest, r.Gap, r.Spell)
			}
			if r.Window < took {
				errs = append(errs, fmt.Errorf("%s: the client itself was restarted", w.Names[j]))
			}
			if r.Failures > 0 && (f.allowed == nothing || f.allowed == keptEnd && !w.Kept) {
				errs = append(errs, fmt.Errorf("%s: %d of %d failed: %v%s", w.Names[j], r.Failures, r.Tries, r.Errors, stall(w, r)))
			}
		}
	}
	if f.allowed == someTrouble {
		d.Limit("longest disruption of new connections", longest, harness.Promised)
		if longest > bound {
			errs = append(errs, fmt.Errorf("disrupted for %s, more than %s", harness.Seconds(longest), bound))
		}
	}
	return errors.Join(errs...)
}

// details describes how the requests in a report failed.
func details(r caller.Report) string {
	text := ""
	if r.Missed > 0 {
		text = fmt.Sprintf(", %d not started", r.Missed)
	}
	if r.Failures > 0 {
		text += fmt.Sprintf(" %v, after %s at most%s", r.Errors, harness.Seconds(r.Hung), harness.FailureTimes(r))
	}
	return text
}

// stall describes a stall of the client itself, which means that the host is too busy for reliable
// measurements.
func stall(w *harness.Watched, r caller.Report) string {
	if w.Kept || r.Stall < harness.Promised/2 {
		return ""
	}
	return fmt.Sprintf("; the client itself stalled for %s", harness.Seconds(r.Stall))
}

func (d *drop) take(ctx context.Context, path string) (out [][]caller.Report, err error) {
	for _, w := range d.asked {
		var reports []caller.Report
		err := d.Eventually(ctx, "a report", func(ctx context.Context) (err error) {
			reports, err = w.Report(ctx, path)
			return err
		})
		if err != nil {
			return nil, err
		}
		out = append(out, reports)
	}
	return out, nil
}
