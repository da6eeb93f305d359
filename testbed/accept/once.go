package main

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"

	"github.com/mootkube/moot/testbed/scenario"
)

// onceFlags are the daemons' flags in the longer run-once scenarios. These kill the same
// pods again and again, so the kubelet's back-off would grow to minutes.
func onceFlags(name string) []string {
	flags := []string{"--kubelet-arg=crashLoopBackOff.maxContainerRestartPeriod=5s"}
	if name == "once-more" {
		flags = append(flags, "--fence-reset=reboot")
	}
	return flags
}

// onceLogs returns the log directory for a failed run-once scenario. Each run has a separate one.
func (set settings) onceLogs(name string) string {
	return filepath.Join(cmp.Or(set.logs, filepath.Join(set.bin, "logs")), fmt.Sprintf("%s-%d", name, os.Getpid()))
}

func onceTrial(ctx context.Context, b *scenario.Bed, _ settings) error { return b.Once(ctx) }

func onceEtcdTrial(ctx context.Context, b *scenario.Bed, _ settings) error { return b.OnceEtcd(ctx) }

func onceTwoTrial(ctx context.Context, b *scenario.Bed, _ settings) error { return b.OnceTwo(ctx) }

func onceMoreTrial(ctx context.Context, b *scenario.Bed, _ settings) error { return b.OnceMore(ctx) }

func onceRoundsTrial(ctx context.Context, b *scenario.Bed, set settings) error {
	r := scenario.Rounds{Seed: 1, First: set.first, Last: 200, Progress: set.progress}
	if set.given("seed") {
		r.Seed = set.seed
	}
	if set.given("rounds") {
		r.Last = set.rounds
	}
	return b.OnceRounds(ctx, r)
}
