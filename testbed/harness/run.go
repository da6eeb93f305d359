package harness

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/mootkube/moot/testbed"
	"github.com/mootkube/moot/testbed/leak"
)

// Options describe the cluster to create.
type Options struct {
	// Bin is the directory of the binaries, absolute.
	Bin string
	// Older is the subdirectory of Bin with the version that nodes start with. Empty means Bin
	// itself.
	Older string
	// OtherSystem configures the machines to run another system instead of Moot. The do function of Run
	// must then form the cluster.
	OtherSystem func(*testbed.Config)
	// Daemon holds additional flags for all daemons.
	Daemon []string
	// Nodes is the number of nodes.
	Nodes int
	// Disk is the size of each node's separate disk, in bytes; see [testbed.Config].
	Disk int64
	// Limits are the memory and the processor time of each node.
	Limits testbed.Limits
	// Out receives the measurements, one per line.
	Out io.Writer
	// Progress receives the testbed's progress lines. Nil discards them.
	Progress io.Writer
	// Patience bounds each wait for a condition.
	Patience time.Duration
	// Logs is the directory for the daemons' full logs after an error. If empty, they are not kept.
	Logs string
	// BPF also compares all eBPF objects in the kernel before and after. Nothing else may load any
	// in the meantime.
	BPF bool
	// NoLeakCheck skips the check for leftovers on the host, so that other clusters can run at the
	// same time.
	NoLeakCheck bool
	// Only limits the run-once scenarios to the parts whose title contains it.
	Only string
}

// Run opens a cluster, calls do, and closes the cluster.
func Run(ctx context.Context, o Options, do func(context.Context, *Bed) error) error {
	b, err := Open(ctx, o)
	if err != nil {
		return err
	}
	return b.Close(do(ctx, b))
}

// Open creates a cluster and starts it. If this process dies before [Bed.Close], another one removes
// the cluster.
func Open(ctx context.Context, o Options) (_ *Bed, err error) {
	if os.Geteuid() != 0 {
		return nil, errors.New("needs root: namespaces, mounts and cgroups; run it with sudo")
	}
	if o.Progress == nil {
		o.Progress = io.Discard
	}
	var before, bpf leak.Snapshot
	if !o.NoLeakCheck {
		if before, err = leak.Take(); err != nil {
			return nil, err
		}
	}
	if o.BPF {
		if bpf, err = leak.BPF(); err != nil {
			return nil, err
		}
	}
	dir, err := os.MkdirTemp("", "moot-scenario-")
	if err != nil {
		return nil, err
	}
	cfg := testbed.DefaultConfig(filepath.Join(dir, "bed"), o.Bin)
	cfg.Version, cfg.Disk, cfg.Limits, cfg.DaemonArgs = o.Older, o.Disk, o.Limits, o.Daemon
	cfg.Init = filepath.Join(o.Bin, "testbed") // this program may be much larger
	cfg.Progress = o.Progress
	if o.OtherSystem != nil {
		o.OtherSystem(&cfg)
	}
	c, err := testbed.New(cfg)
	if err != nil {
		return nil, errors.Join(err, os.RemoveAll(dir))
	}
	release, err := startCleaner(o.Bin, dir)
	if err != nil {
		return nil, errors.Join(err, os.RemoveAll(dir))
	}
	b := newBed(c, o)
	b.Dir = cfg.Dir
	b.remove = func() error {
		defer release()
		err := end(c, dir)
		if !o.NoLeakCheck {
			err = errors.Join(err, leftSince(before))
		}
		if o.BPF && err == nil {
			err = b.sameBPF(context.WithoutCancel(ctx), bpf)
		}
		return err
	}
	if err := b.up(ctx); err != nil {
		return nil, b.Close(err)
	}
	return b, nil
}

// Close removes the cluster, and returns failure joined with its own errors. Any leftovers on the
// host are an error. After a failure, the end of each daemon's log goes to [Options.Progress], and
// the full logs go to [Options.Logs].
func (b *Bed) Close(failure error) error {
	if failure != nil {
		failure = errors.Join(failure, b.lastWords(b.Options.Progress))
	}
	return errors.Join(failure, b.remove())
}

// startCleaner starts a process that removes the cluster if this process dies without calling release.
func startCleaner(bin, dir string) (release func(), err error) {
	ours, theirs, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	cmd := exec.Command("sh", "-c", `read -r word; [ "$word" = done ] || { "$1" --dir "$2/bed" down; rm -rf "$2"; }`,
		"sh", filepath.Join(bin, "testbed"), dir)
	cmd.Stdin = ours
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		return nil, errors.Join(err, ours.Close(), theirs.Close())
	}
	return func() {
		_, _ = theirs.WriteString("done\n")
		_ = cmd.Wait()
		_ = theirs.Close()
	}, ours.Close()
}

// end removes the cluster. It calls Down twice, to check that it is idempotent.
func end(c *testbed.Cluster, dir string) error {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()
	for range 2 {
		if err := c.Down(ctx); err != nil {
			return fmt.Errorf("take the cluster down: %w", err)
		}
	}
	return os.RemoveAll(dir)
}

// leftSince returns an error if the host has resources that it did not have before.
func leftSince(before leak.Snapshot) error {
	after, err := leak.Take()
	if err != nil {
		return err
	}
	if left := after.Since(before); len(left) > 0 {
		return fmt.Errorf("left behind on this machine:\n%s", strings.Join(left, "\n"))
	}
	return nil
}

// lastWords writes the end of each daemon's log, and saves the full logs if [Options.Logs] is set.
func (b *Bed) lastWords(w io.Writer) error {
	for _, node := range b.Nodes {
		var log strings.Builder
		if err := b.Logs(context.Background(), node, &log, false); err != nil {
			continue
		}
		lines := strings.Split(strings.TrimRight(log.String(), "\n"), "\n")
		_, _ = fmt.Fprintf(w, "the log of %s ends:\n  %s\n", node, strings.Join(lines[max(0, len(lines)-40):], "\n  "))
		if b.Options.Logs == "" {
			continue
		}
		if err := os.MkdirAll(b.Options.Logs, 0o755); err != nil {
			return fmt.Errorf("keep the logs: %w", err)
		}
		if err := os.WriteFile(filepath.Join(b.Options.Logs, node+".log"), []byte(log.String()), 0o600); err != nil {
			return fmt.Errorf("keep the log of %s: %w", node, err)
		}
	}
	return nil
}
