package harness

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/mootkube/moot/testbed/leak"
)

// CountBPF counts the eBPF objects in a snapshot.
func CountBPF(s leak.Snapshot) string {
	return fmt.Sprintf("%d programs, %d maps, %d links", len(s["bpf program"]), len(s["bpf map"]), len(s["bpf link"]))
}

// sameBPF waits until the kernel has no eBPF objects that it did not have before. The kernel frees
// them some time after their last reference is dropped.
func (b *Bed) sameBPF(ctx context.Context, before leak.Snapshot) error {
	down, err := leak.BPF()
	if err != nil {
		return err
	}
	b.Printf("before up: %s; just after down: %s", CountBPF(before), CountBPF(down))
	began := time.Now()
	err = b.Eventually(ctx, "eBPF objects gone", func(context.Context) error {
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
	b.Printf("no new objects remain %s later", Seconds(time.Since(began)))
	return nil
}
