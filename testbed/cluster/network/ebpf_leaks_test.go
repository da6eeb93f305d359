package network

import (
	"context"
	"errors"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"github.com/mootkube/moot/testbed/harness"
	"github.com/mootkube/moot/testbed/leak"
)

// LoadAllEBPF makes the nodes load all their eBPF programs and maps: it uses several kinds of Service,
// kills one daemon, stops another, and crashes a node. With [Options.BPF], Run then checks the
// kernel for leaked objects.
func LoadAllEBPF(ctx context.Context, b *harness.Bed) error {
	s, err := openShop(ctx, b, 20, 0)
	if err != nil {
		return err
	}
	if _, err := s.everywhere(ctx); err != nil {
		return err
	}
	if _, err := s.expose(ctx, "another", "web", corev1.ServiceTypeNodePort, nil); err != nil {
		return err
	}
	last, other := b.Nodes[len(b.Nodes)-1], b.Nodes[len(b.Nodes)-2]
	if err := errors.Join(b.Kill(ctx, last), b.Stop(ctx, other)); err != nil {
		return err
	}
	if err := b.Start(ctx, last, other); err != nil {
		return err
	}
	if err := b.Crash(ctx, last); err != nil {
		return err
	}
	if err := b.Start(ctx, last); err != nil {
		return err
	}
	if err := b.WaitConverged(ctx); err != nil {
		return err
	}
	now, err := leak.BPF()
	if err != nil {
		return err
	}
	b.Printf("eBPF objects of this machine's kernel while up: %s", harness.CountBPF(now))
	for _, node := range b.Nodes {
		pins, err := b.On(ctx, node, nil, "find", "/sys/fs/bpf", "-type", "f")
		if err != nil {
			return err
		}
		b.Printf("%s has %d pins", node, len(strings.Fields(pins)))
	}
	return nil
}
