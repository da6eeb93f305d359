package harm

import (
	"context"
	"fmt"
	"io"
	"os"
	"sync"
	"time"
)

const (
	// lastWindow is the end of a fault in which a workload must answer to count as up.
	lastWindow = 5 * time.Second
	// A cell goes on for at least aftermath after its fault, because a merge can do harm too. It
	// ends when nothing has changed or failed for calm, or after patience.
	aftermath = 15 * time.Second
	calm      = 8 * time.Second
)

// measurement is the raw data of a cell.
type measurement struct {
	began, ended        time.Time
	before, after       podSet
	nearEnd, atEnd, all reports // of the askers, since the fault began
	held                reports
	watcher             *watcher
}

// measure runs one cell on workloads that are ready.
func (d *deployment) measure(ctx context.Context, c Cell, before podSet, log io.Writer) (Result, error) {
	asking, err := d.startClients(ctx, askers(), c.clients())
	if err != nil {
		return Result{}, err
	}
	defer asking.stop()
	holding, err := d.startClients(ctx, holders(), c.clients())
	if err != nil {
		return Result{}, err
	}
	defer holding.stop()
	for _, warm := range []*clients{holding, asking} {
		if _, err := warm.take(ctx); err != nil {
			return Result{}, err
		}
	}
	m := measurement{began: time.Now(), before: before}
	m.watcher = newWatcher(d, c, m.began, log)
	watching, cancel := context.WithCancel(ctx)
	var watch sync.WaitGroup
	defer watch.Wait()
	defer cancel()
	watch.Go(func() { m.watcher.run(watching) })

	peekInto := func(to *reports) func(context.Context) error {
		return func(ctx context.Context) (err error) {
			*to, err = asking.peek(ctx)
			return err
		}
	}
	if err := d.inject(ctx, c, m.began, peekInto(&m.nearEnd), peekInto(&m.atEnd)); err != nil {
		return Result{}, fmt.Errorf("inject the fault: %w", err)
	}
	m.watcher.faultEnded()
	if m.all, err = d.awaitRecovery(ctx, m.watcher, asking); err != nil {
		return Result{}, err
	}
	m.ended = time.Now()
	cancel()
	watch.Wait()
	if m.held, err = holding.take(ctx); err != nil {
		return Result{}, err
	}
	err = eventually(ctx, "list the pods after the fault", func(ctx context.Context) (err error) {
		m.after, err = d.pods(ctx, c.observer())
		return err
	})
	if err != nil {
		return Result{}, err
	}
	m.describe(log)
	return d.result(c, m)
}

// awaitRecovery waits for the end of the cell, and returns the clients' reports.
func (d *deployment) awaitRecovery(ctx context.Context, w *watcher, asking *clients) (reports, error) {
	began := time.Now()
	changed := began
	for tick := time.Tick(time.Second); ; {
		all, err := asking.peek(ctx)
		if err != nil {
			return nil, err
		}
		failing := false
		for _, load := range d.workloads {
			recovered, hopeless := w.recovered(load)
			if hopeless {
				continue
			}
			if !recovered {
				changed = time.Now()
			}
			for _, report := range all[load.name] {
				failing = failing || report.Calm < calm
			}
		}
		if waited := time.Since(began); waited > patience || waited > aftermath && time.Since(changed) > calm && !failing {
			return all, nil
		}
		select {
		case <-tick:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// describe logs when and why requests failed.
func (m measurement) describe(log io.Writer) {
	for _, load := range m.watcher.d.workloads {
		for _, all := range []struct {
			what string
			reports
		}{{"requests", m.all}, {"held connections", m.held}} {
			for r, report := range all.reports[load.name] {
				if report.Failures > 0 {
					fmt.Fprintf(log, "%s from the %s to %s failed from %.1f s to %.1f s: %v\n", all.what, r, load.name,
						report.Failed[0].Seconds(), (report.Window - report.Calm).Seconds(), report.Errors)
				}
			}
		}
	}
}

func (d *deployment) result(c Cell, m measurement) (Result, error) {
	r := Result{Date: m.began.UTC().Truncate(time.Second), Pods: m.watcher.most, Workloads: map[string]Outcome{}}
	for _, w := range d.workloads {
		o := m.outcome(c, w)
		if w.volume.onNetwork() {
			log, err := os.ReadFile(d.bed.Shared("volumes", w.volumeName(d.namespace), "data", writersLog))
			if err != nil {
				return Result{}, err
			}
			both, err := twoWriters(log)
			if err != nil {
				return Result{}, err
			}
			o.TwoWriters = toSeconds(both)
		}
		d.used = d.used || o.Restarts > 0 || o.Lost || o.TwoWriters > 0
		r.Workloads[w.name] = o
	}
	return r, nil
}

func (m measurement) outcome(c Cell, w workload) Outcome {
	o := Outcome{
		Restarts: restarts(m.before[w.name], m.after[w.name]),
		Pods:     m.watcher.mostOf[w.name],
		Lost:     m.after.serving(w) < len(w.on),
		Clients:  map[Role]Requests{},
	}
	var back time.Duration
	if short, ok := m.watcher.short[w.name]; ok {
		back = short.Sub(m.began)
	}
	for r, report := range m.all[w.name] {
		if report.Failures == 0 {
			continue
		}
		o.Clients[r] = Requests{
			Failed: report.Failures,
			Outage: toSeconds(max(report.Gap, report.Spell)),
			Down:   answers(m.atEnd[w.name][r]) == answers(m.nearEnd[w.name][r]),
		}
		if r == c.observer() {
			back = max(back, report.Window-report.Calm)
		}
	}
	o.Back = toSeconds(back)
	for _, report := range m.held[w.name] {
		o.Reset = o.Reset || report.Failures > 0
	}
	return o
}
