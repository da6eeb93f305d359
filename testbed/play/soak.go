package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"

	"github.com/mootkube/moot/testbed/cluster/consistency"
	"github.com/mootkube/moot/testbed/harness"
)

// soak holds the flags of the soak command.
type soak struct {
	bin     string
	hours   float64
	seed    uint64
	nodes   int
	archive string
}

func newSoak() *cobra.Command {
	set := soak{bin: "bin", hours: 1, nodes: 3}
	cmd := &cobra.Command{
		Use:   "soak",
		Short: "Inject random faults for hours and check every response",
		Long: `Start a cluster and let its nodes fail at random for some hours while clients use all of
them. Check that the clients get the responses of a single etcd and that no acknowledged
write is lost. At the first failure, the daemons' logs and stores and the clients' calls are
saved in one archive. The same seed gives the same faults at the same times, but the affected
nodes depend on which node is the leader. This needs root.`,
		Example: `  sudo bin/testbed soak --hours 1
  sudo bin/testbed soak --hours 0.5 --seed 7 --nodes 5`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return set.run(cmd.Context()) },
	}
	f := cmd.Flags()
	f.Float64Var(&set.hours, "hours", set.hours, "duration in hours")
	f.Uint64Var(&set.seed, "seed", set.seed, "seed for the random faults (default: random)")
	f.IntVar(&set.nodes, "nodes", set.nodes, "number of nodes")
	f.StringVar(&set.archive, "archive", "", "archive for the logs and stores after a failure (default soak-SEED.tar.gz)")
	f.StringVar(&set.bin, "bin", set.bin, "directory of the binaries")
	return cmd
}

func (set soak) run(ctx context.Context) (err error) {
	if set.hours <= 0 || set.nodes < 2 || set.nodes > maxNodes {
		return fmt.Errorf("a soak needs more than 0 hours and 2 to %d nodes", maxNodes)
	}
	bin, err := filepath.Abs(set.bin)
	if err != nil {
		return err
	}
	if set.seed == 0 {
		set.seed = rand.Uint64N(1e9) + 1
	}
	if set.archive == "" {
		set.archive = fmt.Sprintf("soak-%d.tar.gz", set.seed)
	}
	if err := creatable(set.archive); err != nil {
		return err
	}
	calls, err := os.MkdirTemp("", "moot-soak-")
	if err != nil {
		return err
	}
	kept := false // the calls are stored nowhere else
	defer func() {
		if !kept {
			err = errors.Join(err, os.RemoveAll(calls))
		}
	}()
	o := harness.Options{Bin: bin, Nodes: set.nodes, Out: os.Stdout, Patience: patience, Logs: calls}
	return harness.Run(ctx, o, func(ctx context.Context, b *harness.Bed) error {
		err := consistency.Soak(ctx, b, time.Duration(set.hours*float64(time.Hour)), set.seed)
		if err == nil || ctx.Err() != nil {
			return ctx.Err()
		}
		if failed := consistency.Archive(ctx, b, set.archive); failed != nil {
			kept = true
			return errors.Join(err, fmt.Errorf("archive the failed run: %w; the logs and calls are in %s", failed, calls))
		}
		return fmt.Errorf("%w\nthe logs, stores and calls are in %s", err, set.archive)
	})
}

// creatable checks, before hours are spent, that a file does not exist and can be created.
func creatable(file string) error {
	f, err := os.OpenFile(file, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if errors.Is(err, fs.ErrExist) {
		return fmt.Errorf("%s already exists: move it away, or choose another file with --archive", file)
	}
	if err != nil {
		return fmt.Errorf("--archive: %w", err)
	}
	return errors.Join(f.Close(), os.Remove(file))
}
