package scenario

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/mootkube/moot/testbed/leak"
)

// LoadAllEBPF makes the nodes load all their eBPF programs and maps: it uses several kinds of Service,
// kills one daemon, stops another, and crashes a node. With [Options.BPF], Run then checks the
// kernel for leaked objects.
func (b *Bed) LoadAllEBPF(ctx context.Context) error {
	s, err := b.openShop(ctx, 20, 0)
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
	if err := b.waitConverged(ctx); err != nil {
		return err
	}
	now, err := leak.BPF()
	if err != nil {
		return err
	}
	b.Printf("eBPF objects of this machine's kernel while up: %s", objects(now))
	for _, node := range b.Nodes {
		pins, err := b.on(ctx, node, nil, "find", "/sys/fs/bpf", "-type", "f")
		if err != nil {
			return err
		}
		b.Printf("%s has %d pins", node, len(strings.Fields(pins)))
	}
	return nil
}

// objects counts the eBPF objects in a snapshot.
func objects(s leak.Snapshot) string {
	return fmt.Sprintf("%d programs, %d maps, %d links", len(s["bpf program"]), len(s["bpf map"]), len(s["bpf link"]))
}

// sameBPF waits until the kernel has no eBPF objects that it did not have before. The kernel frees
// them some time after their last reference is dropped.
func (b *Bed) sameBPF(ctx context.Context, before leak.Snapshot) error {
	down, err := leak.BPF()
	if err != nil {
		return err
	}
	b.Printf("before up: %s; just after down: %s", objects(before), objects(down))
	began := time.Now()
	err = b.eventually(ctx, "eBPF objects gone", func(context.Context) error {
		after, err := leak.BPF()
		if err != nil {
			return err
		}
		if left := after.Since(before); len(left) > 0 {
			return fmt.Errorf("%d are left: %s", len(left), strings.Join(left, ", "))
		}
		return nil
	})
	if err != nil {
		return err
	}
	b.Printf("no new objects remain %s later", seconds(time.Since(began)))
	return nil
}
