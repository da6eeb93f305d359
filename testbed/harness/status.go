package harness

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/mootkube/moot/testbed"
)

// Reports waits until each node's status meets a condition. It polls slowly, because each poll
// starts the large binary.
func (b *Bed) Reports(what string, met func(testbed.RunOnce) bool, nodes ...string) Step {
	return func(ctx context.Context) error {
		for _, node := range nodes {
			err := b.Every(ctx, 1500*time.Millisecond, node+" reports "+what, func(ctx context.Context) error {
				m, err := b.Membership(ctx, node)
				if err == nil && (!m.RunOnce.Enforced || !met(m.RunOnce)) {
					err = fmt.Errorf("its status is %+v", m.RunOnce)
				}
				return err
			})
			if err != nil {
				return err
			}
		}
		return nil
	}
}

// Component waits until exactly these nodes are the primary component.
func (b *Bed) Component(nodes ...string) Step {
	want := slices.Sorted(slices.Values(nodes))
	return b.Reports(fmt.Sprint("the primary component ", want), func(s testbed.RunOnce) bool {
		return s.Primary && slices.Equal(slices.Sorted(slices.Values(s.Members)), want)
	}, nodes...)
}

// Outside waits until the nodes report why they are not in the primary component.
func (b *Bed) Outside(nodes ...string) Step {
	return b.Reports("why it is not primary", func(s testbed.RunOnce) bool { return !s.Primary && s.Why != "" }, nodes...)
}

// Usage checks that kubectl on each of the nodes shows the resource usage of all of them.
func (b *Bed) Usage(ctx context.Context, nodes []string) error {
	for _, via := range nodes {
		err := b.Eventually(ctx, "kubectl top on "+via, func(ctx context.Context) error {
			out, err := b.Kubectl(ctx, via, "top", "nodes", "--no-headers")
			if err != nil {
				return err
			}
			known := 0
			for line := range strings.Lines(out) {
				if !strings.Contains(line, "<unknown>") {
					known++
				}
			}
			if known != len(nodes) {
				return fmt.Errorf("%d nodes are known, want %d:\n%s", known, len(nodes), out)
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}
