// Package cluster connects go test to the harness. The packages below it are the cluster tests, by
// topic; README.md explains how to run them and how to add one.
//
// By default only the tests that are marked as quick run, at a small size and on three nodes that a
// package's tests share. With -full all tests run at full size, each on a new cluster, and a missed
// time limit fails them.
package cluster

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"testing"
	"time"

	"github.com/mootkube/moot/testbed"
	"github.com/mootkube/moot/testbed/harness"
)

// Flags holds the flags of the cluster tests.
var Flags struct {
	Full, Limits, LeakCheck, Verbose, Faults bool
	Bin, Logs, From, Only, Progress, Ways    string
	Nodes, Rounds, Objects, Rate, First      int
	For, Cut, Patience                       time.Duration
	Seed                                     uint64
}

// shared is the cluster of a package's quick tests, or nil.
var shared *harness.Bed

// Main is the TestMain of each topic.
func Main(m *testing.M) {
	testbed.Reexec()
	if err := parseFlags(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(2)
	}
	code := m.Run()
	if shared != nil {
		if err := shared.Close(nil); err != nil {
			fmt.Fprintln(os.Stderr, err)
			code = 1
		}
	}
	os.Exit(code)
}

func parseFlags() (err error) {
	f := &Flags
	soak, _ := time.ParseDuration(os.Getenv("MOOT_SOAK")) // zero if it is not set
	flag.BoolVar(&f.Full, "full", false, "run all tests at full size, each on a new cluster")
	flag.BoolVar(&f.Limits, "limits", true, "with -full, fail if a time limit is missed; turn it off on a busy machine")
	flag.BoolVar(&f.LeakCheck, "leak-check", true, "check for leftovers on this machine; turn it off to run several clusters side by side")
	flag.BoolVar(&f.Verbose, "verbose", false, "print what the testbed does")
	flag.BoolVar(&f.Faults, "faults", true, "inject leader failures in TestConsistency")
	flag.StringVar(&f.Bin, "bin", "bin", "directory of the binaries")
	flag.StringVar(&f.Logs, "logs", "", "directory for the daemons' logs after a failure (default logs, below the binaries)")
	flag.StringVar(&f.From, "from", "older/67ad17e", "directory of the older version for TestUpgrade, below that of the binaries")
	flag.StringVar(&f.Only, "only", "", "run only the parts of a run-once test whose title contains this")
	flag.StringVar(&f.Progress, "progress", "", "file that lists the rounds of TestOnceRounds that have passed; they are skipped")
	flag.StringVar(&f.Ways, "ways", "node,leave,crash,kill,stop", "what fails in TestFailover: a follower node, or the leader in one of these ways")
	flag.IntVar(&f.Nodes, "nodes", 0, "number of nodes, for tests that work with any (default 5, or 3 for some)")
	flag.IntVar(&f.Rounds, "rounds", -1, "repetitions of each measurement (3 unless set); pairs of helm upgrades (500); the last of TestOnceRounds (200)")
	flag.IntVar(&f.Objects, "objects", 100_000, "number of objects that a joining node copies")
	flag.IntVar(&f.Rate, "rate", 100, "new connections a second for each client; lower it if they saturate the machine")
	flag.IntVar(&f.First, "first", 1, "the first round of TestOnceRounds")
	flag.DurationVar(&f.For, "for", cmp.Or(soak, 30*time.Minute), "how long TestChaos and TestConsistency last (MOOT_SOAK)")
	flag.DurationVar(&f.Cut, "cut", time.Minute, "duration of a partition")
	flag.DurationVar(&f.Patience, "patience", 0, "timeout for each condition (default 3m, or 5m with -full)")
	flag.Uint64Var(&f.Seed, "seed", 0, "seed for the random faults (default random with -full)")
	flag.Parse()
	if f.Rate < 1 || f.Rate > 10_000 {
		return fmt.Errorf("-rate is %d; it must be between 1 and 10000", f.Rate)
	}
	if err := os.Chdir("../../.."); err != nil { // paths in flags start at the top of the repository
		return err
	}
	if f.Bin, err = filepath.Abs(f.Bin); err != nil {
		return err
	}
	f.Logs = cmp.Or(f.Logs, filepath.Join(f.Bin, "logs"))
	return nil
}

// Size returns one of two values, depending on -full.
func Size[T any](quick, full T) T {
	if Flags.Full {
		return full
	}
	return quick
}

// Rounds returns how often a measurement is repeated.
func Rounds() int { return Size(1, RoundsOr(3)) }

// RoundsOr returns the value of -rounds, or usual if it is not set.
func RoundsOr(usual int) int {
	if Flags.Rounds < 0 {
		return usual
	}
	return Flags.Rounds
}

// Seed returns the seed for a test's random choices, and logs it.
func Seed(t *testing.T, quick uint64) uint64 {
	t.Helper()
	seed := cmp.Or(Flags.Seed, Size(quick, rand.Uint64N(1e9)+1))
	t.Logf("-seed %d", seed)
	return seed
}

// Test is a cluster test. It must leave the cluster healthy: all nodes on and connected.
type Test func(context.Context, *harness.Bed) error

// Quick runs a test that also runs without -full. nodes is its size with -full; 0 means any.
func Quick(t *testing.T, nodes int, test Test) {
	t.Helper()
	if Flags.Full {
		Full(t, harness.Options{Nodes: nodes}, test)
		return
	}
	if shared == nil {
		var err error
		if shared, err = harness.Open(t.Context(), complete(t, harness.Options{Nodes: 3})); err != nil {
			t.Fatal(err)
		}
	}
	if err := test(t.Context(), shared); err != nil {
		t.Error(shared.Close(err))
		shared = nil // the next test gets a new cluster
	}
}

// Full runs a test on a new cluster, and only with -full. It fills in the options that are not set.
func Full(t *testing.T, o harness.Options, test Test) {
	t.Helper()
	if !Flags.Full {
		t.Skip("runs only with -full")
	}
	o = complete(t, o)
	load, _ := os.ReadFile("/proc/loadavg") // only for the log
	t.Logf("%d nodes, %s, %d processors, load %.4s", o.Nodes, time.Now().Format(time.DateTime), runtime.NumCPU(), load)
	err := harness.Run(t.Context(), o, func(ctx context.Context, b *harness.Bed) error {
		err := test(ctx, b)
		if missed := b.Missed(); missed != nil && Flags.Limits {
			t.Errorf("%v\non a busy machine, -limits=false checks only the outcomes", missed)
		}
		return err
	})
	if err != nil {
		t.Errorf("%v\nthe daemons' logs are in %s", err, o.Logs)
	}
}

func complete(t *testing.T, o harness.Options) harness.Options {
	t.Helper()
	if _, err := os.Stat(filepath.Join(Flags.Bin, "moot")); err != nil {
		t.Fatalf("%v: run make build first", err)
	}
	o.Bin, o.Out, o.Nodes = Flags.Bin, os.Stdout, cmp.Or(o.Nodes, Flags.Nodes, 5)
	o.Patience = cmp.Or(Flags.Patience, Size(3*time.Minute, 5*time.Minute))
	o.Logs = filepath.Join(Flags.Logs, fmt.Sprintf("%s-%d", t.Name(), os.Getpid()))
	o.NoLeakCheck, o.Only = !Flags.LeakCheck, Flags.Only
	if Flags.Verbose || !Flags.Full { // go test shows the output of quick tests only if they fail
		o.Progress = os.Stdout
	}
	return o
}
