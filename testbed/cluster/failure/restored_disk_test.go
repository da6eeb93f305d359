package failure

import (
	"context"
	"fmt"
	"time"

	"github.com/mootkube/moot/testbed/harness"
)

// RestoredDisk rolls a node's disk back to an earlier state and boots it with its link down, so that it
// writes before it contacts the others. Neither the rolled-back writes nor the new ones may be
// missing in the end.
func RestoredDisk(ctx context.Context, b *harness.Bed, node string, writes int) error {
	s, err := b.NewSpace(ctx, "putback", node)
	if err != nil {
		return err
	}
	log := harness.NewLedger()
	if err := writeOnce(ctx, s, log, node, "before"); err != nil {
		return err
	}
	if err := b.WaitConverged(ctx); err != nil {
		return err
	}
	if err := b.Crash(ctx, node); err != nil {
		return err
	}
	rollBack, err := b.Snapshot(ctx, node)
	if err != nil {
		return err
	}
	if err := b.Start(ctx, node); err != nil {
		return err
	}
	if err := b.WaitConverged(ctx); err != nil {
		return err
	}
	for i := range writes {
		if err := writeOnce(ctx, s, log, node, fmt.Sprintf("lost-%d", i)); err != nil {
			return err
		}
	}
	if err := b.Crash(ctx, node); err != nil {
		return err
	}
	if err := rollBack(ctx); err != nil {
		return err
	}
	if err := b.Unplug(ctx, node, false); err != nil {
		return err
	}
	if err := b.Start(ctx, node); err != nil {
		return err
	}
	for i := range writes {
		name := fmt.Sprintf("after-%d", i)
		if _, err := s.Kubectl(ctx, node, "-n", s.Name, "create", "configmap", name, "--from-literal=word=alone"); err != nil {
			return err
		}
		log.Field(name, "word", "alone")
	}
	began := time.Now()
	if err := b.Plug(ctx, node); err != nil {
		return err
	}
	if err := b.WaitConverged(ctx); err != nil {
		return err
	}
	if err := log.Check(ctx, s, b.Nodes); err != nil {
		return err
	}
	b.Printf("%s was rolled back, lost %d writes that others had and wrote %d alone: equal digests %s after it was plugged in, all %d present",
		node, writes, writes, harness.Seconds(time.Since(began)), 2*writes)
	return s.End(ctx, node)
}
