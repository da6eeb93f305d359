// Command bench measures a Moot node beside a node of upstream Kubernetes with etcd, and prints
// the results as Markdown. It needs root.
//
// Both sides run in the testbed's namespaces. A round consists of a start with an empty data
// directory, single pods, batches of pods, a restart after SIGKILL and a reboot. The sides
// alternate, and the tables show medians. The last round also measures the idle node with pods and
// objects.
//
// A copy of this program on the node measures latencies with a watch. Resource use is read from
// outside, from /proc and the node's cgroups.
//
//	bench -moot bin -tools DIR [-sides moot,upstream] [-rounds 3] [-pods 10] [-idle 60s]
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/mootkube/moot/testbed"
)

// The roles in which this program runs on a node.
const (
	roleInside   = "inside"
	roleUpstream = "upstream"
	roleSpin     = "spin"
)

// settings are the flags.
type settings struct {
	dir      string // where the clusters live
	moot     string // directory of moot
	tools    string // directory of testbed-web and of upstream's binaries
	sides    string
	rounds   int
	nodes    int
	pods     int
	batch    int
	batches  int
	objects  int
	size     int
	heavyUse bool
	goals    bool
	idle     time.Duration
	profiles string
	skip     string
	mootArgs []string
	shares   int
	busy     int
	cgroup   []string
}

func main() {
	testbed.Reexec()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, os.Args[1:])
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, args []string) error {
	if len(args) > 0 {
		switch args[0] {
		case roleInside:
			return runInside(ctx, args[1:])
		case roleSpin:
			return spin(ctx)
		case roleUpstream:
			return runUpstream(ctx, args[1:])
		}
	}
	s, err := parse(args)
	if err != nil {
		return err
	}
	if s.dir == "" {
		if s.dir, err = os.MkdirTemp("", "moot-bench-"); err != nil {
			return err
		}
		defer func() { _ = os.RemoveAll(s.dir) }()
	}
	stop, err := startSpinning(ctx, s.busy)
	defer stop()
	if err != nil {
		return err
	}
	return compare(ctx, s)
}

func parse(args []string) (settings, error) {
	var s settings
	flags := flag.NewFlagSet("bench", flag.ContinueOnError)
	flags.StringVar(&s.dir, "dir", "", "directory for the clusters (default a temporary one)")
	flags.StringVar(&s.moot, "moot", "bin", "directory with moot")
	flags.StringVar(&s.tools, "tools", "bin", "directory with testbed-web, and with upstream's binaries; see testbed/bench/report")
	flags.StringVar(&s.sides, "sides", "moot,upstream", "what to measure")
	flags.IntVar(&s.rounds, "rounds", 3, "rounds of each side")
	flags.IntVar(&s.nodes, "nodes", 1, "nodes of Moot's cluster; the first is measured, and is the leader with -skip restart,reboot")
	flags.IntVar(&s.pods, "pods", 10, "pods started one at a time in a round")
	flags.IntVar(&s.batch, "batch", 10, "pods started at once, and running while idle")
	flags.IntVar(&s.batches, "batches", 1, "batches in a round")
	flags.IntVar(&s.objects, "objects", 1000, "ConfigMaps while idle")
	flags.IntVar(&s.size, "size", 1024, "bytes in each of these ConfigMaps")
	flags.BoolVar(&s.goals, "goals", false, "fail if Moot misses a goal for an idle machine with ten pods")
	flags.BoolVar(&s.heavyUse, "heavy-use", false, "after the idle time, use the API heavily and measure the idle node again")
	flags.DurationVar(&s.idle, "idle", time.Minute, "how long to look at an idle node; 0 leaves it out")
	flags.StringVar(&s.profiles, "profiles", "", "directory for CPU and heap profiles of moot")
	flags.StringVar(&s.skip, "skip", "", "parts of a round to leave out: pods,restart,reboot")
	flags.IntVar(&s.shares, "shares", 100, "how many times the share of processor time of another process a node gets, against what else runs here")
	flags.IntVar(&s.busy, "busy", 0, "processes that use a core each during the run; combine it with -shares 1")
	flags.Func("cgroup", "FILE=VALUE to write to the node's cgroup, such as memory.max=1G (repeat)", func(arg string) error {
		if !strings.Contains(arg, "=") {
			return errors.New("want FILE=VALUE")
		}
		s.cgroup = append(s.cgroup, arg)
		return nil
	})
	flags.Func("moot-arg", "flag for moot up (repeat)", func(arg string) error {
		s.mootArgs = append(s.mootArgs, arg)
		return nil
	})
	if err := flags.Parse(args); err != nil {
		return s, err
	}
	if s.rounds < 1 || s.nodes < 1 || s.pods < 1 || s.batch < 1 || s.batches < 1 || s.shares < 1 {
		return s, errors.New("-rounds, -nodes, -pods, -batch, -batches and -shares must be positive")
	}
	for _, dir := range []*string{&s.moot, &s.tools, &s.dir, &s.profiles} {
		if *dir == "" {
			continue
		}
		abs, err := filepath.Abs(*dir)
		if err != nil {
			return s, err
		}
		*dir = abs
	}
	return s, nil
}

func (s settings) skips(part string) bool { return slices.Contains(strings.Split(s.skip, ","), part) }

func (s settings) measures(side string) bool {
	return slices.Contains(strings.Split(s.sides, ","), side)
}

// ask runs this program on the node and decodes its output into answer.
func ask(ctx context.Context, c *testbed.Cluster, question, answer any) error {
	raw, err := json.Marshal(question)
	if err != nil {
		return err
	}
	var out, said strings.Builder
	code, err := c.Exec(ctx, node, testbed.Command{
		Argv: []string{"bench", roleInside, string(raw)}, Stdout: &out, Stderr: &said,
	})
	if err != nil {
		return err
	}
	if code != 0 {
		return fmt.Errorf("measure on %s: exit status %d: %s", node, code, strings.TrimSpace(said.String()))
	}
	if err := json.Unmarshal([]byte(out.String()), answer); err != nil {
		return fmt.Errorf("measure on %s: %w", node, err)
	}
	return nil
}
