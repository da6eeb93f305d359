package once

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/mootkube/moot/testbed/harness"
	"github.com/mootkube/moot/testbed/heartbeat"
	"github.com/mootkube/moot/testbed/history"
)

const (
	// resumeGrace is how long a replaced pod may run after its node was resumed.
	resumeGrace = 2 * time.Second
	// silence is how long a process has to be without a heartbeat to count as stopped.
	silence = 2 * time.Second
	// everywhere is the prefix of identities that may run on both sides.
	everywhere = "everywhere"
)

// identityLog follows the heartbeats in a file.
type identityLog struct {
	file   string
	offset int64
	index  map[heartbeat.Process]int // into runs
	runs   []history.Run             // oldest first
	pauses []history.Pause
	// givenUp is the UID of a pinned pod whose claim was deleted. It may start again when its node
	// boots.
	givenUp string
}

// read reads the new heartbeats.
func (l *identityLog) read() error {
	f, err := os.Open(l.file)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	if _, err := f.Seek(l.offset, io.SeekStart); err != nil {
		return err
	}
	for in, line := bufio.NewReader(f), make([]byte, heartbeat.Size); ; l.offset += heartbeat.Size {
		if _, err := io.ReadFull(in, line); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		beat, err := heartbeat.Parse(line)
		if err != nil {
			return err
		}
		if _, known := l.index[beat.Process]; !known {
			l.index[beat.Process] = len(l.runs)
			l.runs = append(l.runs, history.Run{Process: beat.Process})
		}
		l.runs[l.index[beat.Process]].Last = beat.At
	}
}

// latest returns the run of an identity with the newest heartbeat on one of the nodes.
func (l *identityLog) latest(identity string, nodes []string) (found history.Run) {
	for _, r := range l.runs {
		if r.Identity == identity && slices.Contains(nodes, r.Node) && r.Last > found.Last {
			found = r
		}
	}
	return found
}

// check returns an error if an identity ran twice. It also returns the longest overlap after a
// pause.
func (l *identityLog) check() (time.Duration, error) {
	if err := l.read(); err != nil {
		return 0, err
	}
	runs := slices.DeleteFunc(slices.Clone(l.runs), func(r history.Run) bool {
		return strings.HasPrefix(r.Identity, everywhere) || l.givenUp != "" && r.UID == l.givenUp
	})
	return history.CheckOnce(runs, l.pauses, resumeGrace)
}

// await waits until the log meets a condition for all identities.
func (o *onceBed) await(ctx context.Context, what string, identities []string, met func(identity string) bool) error {
	return o.Eventually(ctx, what, func(context.Context) error {
		if err := o.log.read(); err != nil {
			return err
		}
		if rest := slices.DeleteFunc(slices.Clone(identities), met); len(rest) > 0 {
			return fmt.Errorf("not %s", strings.Join(rest, ", "))
		}
		return nil
	})
}

// runOn waits until each identity runs on one of the nodes.
func (o *onceBed) runOn(nodes []string, identities ...string) harness.Step {
	return func(ctx context.Context) error {
		began := heartbeat.Now()
		return o.await(ctx, "pods run on "+strings.Join(nodes, ", "), identities, func(id string) bool {
			return o.log.latest(id, nodes).Last > max(began, heartbeat.Now()-silence)
		})
	}
}

// fallSilent waits until the identities run nowhere.
func (o *onceBed) fallSilent(identities ...string) harness.Step {
	return func(ctx context.Context) error {
		return o.await(ctx, "pods stop", identities, func(id string) bool { return o.log.latest(id, o.Nodes).Last < heartbeat.Now()-silence })
	}
}

// stayDown waits until the identities run nowhere. They must not start again for as long
// as a replacement would take.
func (o *onceBed) stayDown(identities ...string) harness.Step {
	return func(ctx context.Context) error {
		if err := o.fallSilent(identities...)(ctx); err != nil {
			return err
		}
		stopped := heartbeat.Now()
		return o.Holds(ctx, pastReplacement, "pods stay down", func(context.Context) error {
			err := o.log.read()
			for _, id := range identities {
				if r := o.log.latest(id, o.Nodes); r.Last > stopped {
					return fmt.Errorf("found %s", r)
				}
			}
			return err
		})
	}
}

// undisturbed returns an error unless the identities keep their processes through the steps.
func (o *onceBed) undisturbed(ctx context.Context, identities []string, steps ...harness.Step) error {
	if err := o.runOn(o.Nodes, identities...)(ctx); err != nil {
		return err
	}
	known := len(o.log.runs)
	if err := harness.InTurn(ctx, append(steps, o.runOn(o.Nodes, identities...))...); err != nil {
		return err
	}
	for _, r := range o.log.runs[known:] {
		if slices.Contains(identities, r.Identity) {
			return fmt.Errorf("a pod was restarted or replaced: %s", r)
		}
	}
	return nil
}

// startedOnce fails if an identity was ever restarted or replaced.
func (o *onceBed) startedOnce(identity string) harness.Step {
	return func(context.Context) error {
		if runs := slices.DeleteFunc(slices.Clone(o.log.runs), func(r history.Run) bool { return r.Identity != identity }); len(runs) != 1 {
			return fmt.Errorf("%s has these runs: %v", identity, runs)
		}
		return nil
	}
}

// keptVolume fails if an identity ever started without the data of its first run.
func (o *onceBed) keptVolume(identities ...string) harness.Step {
	return func(context.Context) error {
		for _, r := range o.log.runs {
			if slices.Contains(identities, r.Identity) && (r.Volume == 0 || r.Volume != o.log.latest(r.Identity, o.Nodes).Volume) {
				return fmt.Errorf("the volume of %s was lost", r)
			}
		}
		return nil
	}
}

// startedAfter describes where the identities last started, and how long after the last fault.
func (o *onceBed) startedAfter(identities ...string) string {
	var out []string
	for _, id := range identities {
		if r := o.log.latest(id, o.Nodes); r.Started > o.faultAt {
			out = append(out, fmt.Sprintf("%s on %s after %s", id, r.Node, harness.Seconds(r.Started-o.faultAt)))
		}
	}
	if len(out) == 0 {
		return "no pod restarted"
	}
	return strings.Join(out, ", ")
}
