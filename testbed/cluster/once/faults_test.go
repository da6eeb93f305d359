package once

import (
	"context"
	"math"
	"time"

	"github.com/mootkube/moot/testbed/harness"
	"github.com/mootkube/moot/testbed/heartbeat"
	"github.com/mootkube/moot/testbed/history"
)

// inject is a step that causes a fault. Times are measured from it.
func (o *onceBed) inject(name string, do func(context.Context, ...string) error, nodes ...string) harness.Step {
	return func(ctx context.Context) error {
		o.faultAt = heartbeat.Now()
		o.note("%s %v", name, nodes)
		return do(ctx, nodes...)
	}
}

func (o *onceBed) crash(node string) harness.Step { return o.inject("crash", o.Crash, node) }

func (o *onceBed) kill(node string) harness.Step { return o.inject("kill", o.Kill, node) }

func (o *onceBed) stop(nodes ...string) harness.Step { return o.inject("stop", o.Stop, nodes...) }

func (o *onceBed) isolate(nodes ...string) harness.Step {
	return o.inject("isolate", func(ctx context.Context, side ...string) error { return o.Cut(ctx, side, o.Others(side...)) }, nodes...)
}

func (o *onceBed) pause(node string) harness.Step {
	return func(ctx context.Context) error {
		if err := o.inject("pause", o.Pause, node)(ctx); err != nil {
			return err
		}
		const notYet = math.MaxInt64 / 2
		o.log.pauses = append(o.log.pauses, history.Pause{Node: node, From: heartbeat.Now(), To: notYet})
		return nil
	}
}

func (o *onceBed) resume(node string) harness.Step {
	return func(ctx context.Context) error {
		o.note("resume %s", node)
		for i, p := range o.log.pauses {
			if p.Node == node {
				o.log.pauses[i].To = min(p.To, heartbeat.Now())
			}
		}
		return o.Resume(ctx, node)
	}
}

// start starts nodes and does not wait for them; waitHealthy does.
func (o *onceBed) start(nodes ...string) harness.Step {
	return func(ctx context.Context) error {
		o.note("start %v", nodes)
		return o.StartOnly(ctx, nodes...)
	}
}

func (o *onceBed) heal(ctx context.Context) error {
	o.note("heal")
	return o.Heal(ctx)
}

// lasts waits until d has passed since the last fault.
func (o *onceBed) lasts(d time.Duration) harness.Step {
	return func(ctx context.Context) error { return elapse(o.faultAt + d - heartbeat.Now())(ctx) }
}

// elapse returns a step that waits for d.
func elapse(d time.Duration) harness.Step {
	return func(ctx context.Context) error {
		select {
		case <-time.After(d):
			return nil
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}
