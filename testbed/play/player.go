package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/mootkube/moot/node/dashboard"
	"github.com/mootkube/moot/testbed"
	"github.com/mootkube/moot/testbed/harness"
)

const patience = 3 * time.Minute // timeout for commands, and default for conditions

// player runs a script against a cluster and records the story.
type player struct {
	bed          *harness.Bed
	clients      *clients
	startClients func()
	watcher      *watcher
	story        *story
	before       []nodeView        // the cluster's state when the step began
	pods         map[string]string // the service's containers before nodes or links failed
	wiped        map[string]bool   // nodes that have no image
}

func (p *player) play(ctx context.Context, steps []step) error {
	for _, s := range steps {
		if err := p.step(ctx, s); err != nil {
			return fmt.Errorf("line %d, %s: %w", s.line, strings.TrimSpace(s.action+" "+s.object), err)
		}
	}
	return nil
}

// step runs one action and waits for its conditions.
func (p *player) step(ctx context.Context, s step) error {
	a := actions[s.action]
	if s.action == "wait" {
		return a.do(ctx, p, s, nil)
	}
	var err error
	if p.before, err = p.watcher.look(ctx); err != nil || ctx.Err() != nil {
		return errors.Join(err, ctx.Err())
	}
	switch {
	case a.kind == dashboard.Change:
		p.pods = nil // the pods may change
	case p.pods == nil:
		p.pods = containers(p.before)
	}
	nodes, err := p.about(s)
	if err != nil {
		return err
	}
	if a.on && len(nodes) == 0 {
		if s.optional {
			return nil
		}
		return errors.New("no node matches now; optional: true skips the step in this case")
	}
	e := p.story.add(a.kind, nodes, "%s", p.describe(a, s, nodes))
	if err := a.do(ctx, p, s, nodes); err != nil {
		return err
	}
	done := time.Now()
	if s.action == "run" {
		e.recovered("done")
	}
	if err := p.until(ctx, e, done, s.then); err != nil {
		return err
	}
	for _, c := range s.stays {
		if err := p.holds(ctx, e, c); err != nil {
			return err
		}
	}
	if s.action == "deploy" {
		p.startClients()
	}
	return nil
}

// about lists the nodes that a step affects or runs on.
func (p *player) about(s step) ([]string, error) {
	switch {
	case s.on != "":
		return p.pick(s.on)
	case actions[s.action].object == nodesObject:
		return p.pick(s.object)
	case actions[s.action].on:
		return p.pick("first")
	}
	return nil, nil
}

var oneOrMore = regexp.MustCompile(`(\w+)\|(\w+)`)

// describe returns the text of a step.
func (p *player) describe(a action, s step, nodes []string) string {
	text := s.text
	if text == "" {
		number := "$2"
		if len(nodes) == 1 {
			number = "$1"
		}
		text = oneOrMore.ReplaceAllString(a.text, number)
	}
	var labels []string
	for _, v := range p.before {
		switch {
		case !slices.Contains(nodes, v.Name):
		case v.Leads && a.kind == dashboard.Fault:
			labels = append(labels, v.Name+" (the leader)")
		default:
			labels = append(labels, v.Name)
		}
	}
	return strings.NewReplacer("NODES", list(labels), "OBJECT", s.object, "DELAY", s.by.String(), "WRITES", strconv.Itoa(s.writes)).Replace(text)
}

// until waits for several conditions at once, and records how long after the event each became
// true. Only observations made after the action count.
func (p *player) until(ctx context.Context, e *event, done time.Time, open []promise) error {
	open = slices.Clone(open)
	for len(open) > 0 {
		l, err := p.look(ctx, e.began)
		if err != nil {
			return err
		}
		if l.at.Before(done) {
			continue
		}
		open = slices.DeleteFunc(open, func(c promise) bool {
			since, ok := c.holds(l)
			if ok {
				e.recoveredAt(since, "%s", c.describe(since.Equal(e.began)))
			}
			return ok
		})
		for _, c := range open {
			if time.Since(e.began) > c.time {
				return fmt.Errorf("%q is not true after %s", c.text, c.time)
			}
		}
	}
	return nil
}

// holds checks that a condition stays true.
func (p *player) holds(ctx context.Context, e *event, c promise) error {
	began, looked := time.Now(), false
	for time.Since(began) < c.time || !looked {
		l, err := p.look(ctx, began)
		if err != nil {
			return err
		}
		if l.at.Before(began) {
			continue
		}
		looked = true
		if !c.still(l) {
			return fmt.Errorf("%q ceased to be true after %s", c.text, l.at.Sub(began).Round(time.Millisecond))
		}
	}
	e.recovered("%s, and still %s later", c.describe(false), c.time)
	return nil
}

// look returns the next observation.
func (p *player) look(ctx context.Context, began time.Time) (look, error) {
	now, at, err := p.watcher.next(ctx)
	if err != nil {
		return look{}, err
	}
	l := look{at: at, began: began, pods: p.pods, now: now}
	l.lastAnswer, l.lastFailure = p.clients.latest()
	return l, nil
}

// shell runs a command on a node and returns what it prints.
func (p *player) shell(ctx context.Context, node, stdin, command string) (string, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, patience, fmt.Errorf("it takes more than %s", patience))
	defer cancel()
	// Use a file, not a pipe. Otherwise Ctrl+C would wait for the shell's children.
	out, err := os.CreateTemp("", "moot-run-")
	if err != nil {
		return "", err
	}
	defer func() { _ = errors.Join(out.Close(), os.Remove(out.Name())) }()
	code, err := p.bed.Exec(ctx, node, testbed.Command{Argv: []string{"sh", "-c", command}, Stdin: strings.NewReader(stdin), Stdout: out, Stderr: out})
	text, readErr := os.ReadFile(out.Name())
	if err = errors.Join(err, readErr); err != nil {
		return "", fmt.Errorf("%s on %s: %w", command, node, errors.Join(err, context.Cause(ctx)))
	}
	said := strings.TrimSpace(string(text))
	if code != 0 {
		return "", fmt.Errorf("%s on %s: exit status %d: %s", command, node, code, said)
	}
	return said, nil
}

func pause(ctx context.Context, d time.Duration) error {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
