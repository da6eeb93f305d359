package scenario

import (
	"context"
	"fmt"
	"strings"
)

// Usage checks that kubectl on each of the nodes shows the resource usage of all of them.
func (b *Bed) Usage(ctx context.Context, nodes []string) error {
	for _, via := range nodes {
		err := b.eventually(ctx, "kubectl top on "+via, func(ctx context.Context) error {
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
