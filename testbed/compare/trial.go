package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/mootkube/moot/testbed"
	"github.com/mootkube/moot/testbed/harness"
)

const (
	machines = 3
	replicas = 6
	// calm is the time without a failed request that counts as recovered.
	calm = 5 * time.Second
	// patience bounds the setup before the first fault.
	patience = 3 * time.Minute
)

// outcome is the result of a fault or its repair. Times are measured from that event; 0 means that
// it did not happen in time.
type outcome struct {
	Trouble  trouble       `json:"trouble"`
	Complete time.Duration `json:"complete"`
	Accepted time.Duration `json:"accepted"`
	Refusal  string        `json:"refusal,omitempty"` // the last error for a change that was never accepted
	AllReady time.Duration `json:"whole,omitempty"`   // until each machine sees all of them ready
	Watched  time.Duration `json:"watched"`
}

// result holds the results of one system.
type result struct {
	Version  string    `json:"version"`
	Date     time.Time `json:"date"`
	Outcomes []outcome `json:"outcomes"` // one for each of events
}

// event is something that happens to the machines.
type event struct {
	text     string // for the table
	complete string // for the table: what a complete service means after this event
	crash    bool   // crash the leader's machine; otherwise start the machines that are off
	limit    time.Duration
}

// events are the same for all systems, in this order. By default, Kubernetes replaces an
// unreachable node's pods after 350 s.
func events() []event {
	const elsewhere = "lost replicas answer elsewhere after"
	return []event{
		{"the leader's machine loses power", elsewhere, true, 8 * time.Minute},
		{"the next leader's machine does, too: one of three is left", elsewhere, true, 2 * time.Minute},
		{"both are switched on again", "all replicas answer after", false, 4 * time.Minute},
	}
}

// trial is one system under load.
type trial struct {
	system
	bed   *harness.Bed
	left  []string  // machines that are on
	began time.Time // start of the event
	gone  time.Time // when the fault was complete; the failed replicas may have answered until then
	record
}

func (t *trial) run(ctx context.Context) (r result, err error) {
	if err := t.start(ctx); err != nil {
		return r, err
	}
	r.Date = time.Now().UTC().Truncate(time.Second)
	if r.Version, err = t.shell(ctx, t.left[0], t.version); err != nil {
		return r, err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	crowd, err := t.bed.WebClients(t.note)
	if err != nil {
		return r, err
	}
	var asking sync.WaitGroup
	defer asking.Wait()
	defer cancel()
	asking.Go(func() { crowd.Run(ctx) })
	t.began = time.Now()
	t.gone = t.began
	if o := t.watch(ctx, patience, nil); o.Watched >= patience {
		return r, fmt.Errorf("%s does not serve before any fault: %+v", t.title, o)
	}
	for i, e := range events() {
		o, err := t.see(ctx, e, i+1)
		if err != nil {
			return r, fmt.Errorf("%s: %w", e.text, err)
		}
		t.bed.Printf("%s, %s: %+v", t.title, e.text, o)
		r.Outcomes = append(r.Outcomes, o)
	}
	return r, ctx.Err()
}

func (t *trial) start(ctx context.Context) error {
	if err := t.prepareAll(ctx); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	_, err := t.shell(ctx, t.left[0], t.deploy)
	return err
}

func (t *trial) prepareAll(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	for _, node := range t.left {
		if _, err := t.shell(ctx, node, t.prepare); err != nil {
			return err
		}
	}
	return nil
}

// see triggers an event and, at the same time, requests a change from the remaining machines.
func (t *trial) see(ctx context.Context, e event, change int) (o outcome, err error) {
	act, nodes := t.bed.StartOnly, t.bed.Others(t.left...)
	if e.crash {
		leader, err := t.findLeader(ctx)
		if err != nil {
			return o, err
		}
		act, nodes = t.bed.Crash, []string{leader}
		t.left = slices.DeleteFunc(t.left, func(n string) bool { return n == leader })
	}
	watching, cancel := context.WithCancel(ctx)
	defer cancel()
	var accepted, allReady time.Duration
	var refusal string
	changed := make(chan struct{})
	t.began = time.Now()
	go func() {
		defer close(changed)
		accepted, refusal = t.change(watching, change)
		if !e.crash {
			allReady = t.together(watching)
		}
	}()
	err = act(ctx, nodes...)
	if t.gone = t.began; e.crash {
		t.gone = time.Now()
	}
	if err == nil {
		o = t.watch(ctx, e.limit, changed)
	}
	cancel()
	<-changed
	o.Accepted, o.Refusal, o.AllReady = accepted, refusal, allReady
	return o, errors.Join(err, ctx.Err())
}

// findLeader returns the name of the machine that is the leader of all components.
func (t *trial) findLeader(ctx context.Context) (string, error) {
	leader, err := t.shell(ctx, t.left[0], t.leader)
	if err != nil {
		return "", err
	}
	if !slices.Contains(t.left, leader) {
		return "", fmt.Errorf("%q leads, which is none of %v", leader, t.left)
	}
	for _, node := range t.left {
		if _, err := t.shell(ctx, node, strings.ReplaceAll(t.unite, "LEADER", leader)); err != nil {
			return "", err
		}
	}
	return leader, nil
}

// change tries the machines in turn until one accepts a change, and returns how long that took. If
// ctx ends, it returns 0 and the last error.
func (t *trial) change(ctx context.Context, n int) (took time.Duration, refusal string) {
	for {
		for _, node := range t.left {
			_, err := t.shell(ctx, node, fmt.Sprintf("timeout 10 %s%d", t.scale, n))
			if err == nil {
				return time.Since(t.began), ""
			}
			if ctx.Err() != nil {
				return 0, refusal
			}
			refusal = err.Error()
		}
		pause(ctx, 200*time.Millisecond)
	}
}

// together waits until each machine sees all of them ready, and returns how long that took;
// or, when ctx ends, 0.
func (t *trial) together(ctx context.Context) time.Duration {
	for _, node := range t.bed.Nodes {
		for {
			if _, err := t.shell(ctx, node, t.allReady); err == nil {
				break
			}
			if ctx.Err() != nil {
				return 0
			}
			pause(ctx, 200*time.Millisecond)
		}
	}
	return time.Since(t.began)
}

// watch follows the clients' requests since t.began, for at most limit. It returns when all
// replicas have answered, no request has failed for a while, and changed is closed or nil.
func (t *trial) watch(ctx context.Context, limit time.Duration, changed <-chan struct{}) outcome {
	for {
		pause(ctx, time.Second)
		requests := t.since(t.began)
		o := outcome{Watched: time.Since(t.began), Trouble: troubles(requests, t.began)}
		if at, ok := complete(requests, t.gone, replicas); ok {
			o.Complete = at.Sub(t.began)
		}
		well := o.Complete > 0 && o.Watched-o.Trouble.Until > calm
		if well && changed != nil {
			select {
			case <-changed:
			default:
				well = false
			}
		}
		if well || o.Watched >= limit || ctx.Err() != nil {
			return o
		}
	}
}

// shell runs a script on a machine and returns its output. An error includes all output.
func (t *trial) shell(ctx context.Context, node, script string) (string, error) {
	var out, errOut bytes.Buffer
	code, err := t.bed.Exec(ctx, node, testbed.Command{Argv: []string{"sh", "-c", script}, Stdout: &out, Stderr: &errOut})
	if err == nil && code != 0 {
		err = fmt.Errorf("exit status %d: %s", code, bytes.TrimSpace(append(out.Bytes(), errOut.Bytes()...)))
	}
	if err != nil {
		return "", fmt.Errorf("on %s: %w", node, err)
	}
	return strings.TrimSpace(out.String()), nil
}

func pause(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}
