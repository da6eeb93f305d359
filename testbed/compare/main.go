// Command compare runs Moot, upstream Kubernetes and Docker Swarm through the same faults, under
// the same load and on the same machines, and prints one table.
//
// systems.go sets up each system, trial.go injects the faults, and record.go records the effect on
// clients. harm.go is the command line of package harm. The script "run" in this folder builds
// the required binaries.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/mootkube/moot/testbed"
	"github.com/mootkube/moot/testbed/harness"
)

const help = `Run Moot, Kubernetes and Docker Swarm through the same faults, and print a table.

Usage: testbed/compare/run [flags] [SYSTEM...]
       testbed/compare/run harm --help     (the harm matrix: many small faults)

Systems, one after the other, all by default:
  moot              three nodes
  kubernetes        upstream's binaries; three control planes, each with a member of etcd
  kubernetes-quick  the same, but pods leave a lost node at once instead of after 5 minutes
  swarm             three managers, with Debian's docker.io

Each gets three machines in network namespaces and a web service with six replicas.
External clients send 100 requests per second. They know all three machines and try the
next when one does not answer. Then the leader's machine loses power, then that of the next
leader, then both come back. At each stage, a client tries to scale another service.

This needs root and takes about 25 minutes; for most of that time Kubernetes waits for
nodes that do not answer. The first run builds the Kubernetes binaries.

Flags:
`

func main() {
	testbed.Reexec()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, os.Args[1:])
	stop()
	if errors.Is(err, flag.ErrHelp) {
		return
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "compare:", err)
		os.Exit(1)
	}
}

// settings are the flags.
type settings struct {
	bin, results, logs string
	verbose            bool
}

func run(ctx context.Context, args []string) error {
	if len(args) > 0 && args[0] == "harm" {
		return runHarm(ctx, args[1:])
	}
	var set settings
	flags := flag.NewFlagSet("compare", flag.ContinueOnError)
	flags.StringVar(&set.bin, "bin", "", "directory with one subdirectory of binaries per system; testbed/compare/run creates it")
	flags.StringVar(&set.results, "results", "", "file that stores results, so that the table includes earlier runs")
	flags.StringVar(&set.logs, "logs", "", "directory for the daemons' logs if a system fails")
	flags.BoolVar(&set.verbose, "v", false, "print what the testbed does")
	flags.Usage = func() {
		fmt.Fprint(flags.Output(), help)
		flags.PrintDefaults()
	}
	if err := flags.Parse(args); err != nil {
		return err
	}
	chosen, err := choose(flags.Args())
	if err != nil {
		return err
	}
	results, err := read(set.results)
	if err != nil {
		return err
	}
	var failed []error
	for _, s := range chosen {
		r, err := set.try(ctx, s)
		if err != nil {
			failed = append(failed, fmt.Errorf("%s: %w", s.title, err))
			continue
		}
		results[s.name] = r
		if err := write(set.results, results); err != nil {
			return err
		}
	}
	_, _ = fmt.Fprint(os.Stdout, table(results))
	return errors.Join(failed...)
}

// choose finds systems by name. Without names it returns all systems.
func choose(names []string) ([]system, error) {
	if len(names) == 0 {
		return systems(), nil
	}
	var chosen []system
	for _, name := range names {
		before := len(chosen)
		for _, s := range systems() {
			if s.name == name {
				chosen = append(chosen, s)
			}
		}
		if len(chosen) == before {
			return nil, fmt.Errorf("there is no system %q; see --help", name)
		}
	}
	return chosen, nil
}

// programsOf returns a system's directory, filled for a new cluster.
func (set settings) programsOf(s system) (string, error) {
	bin, err := filepath.Abs(filepath.Join(set.bin, s.programs))
	if err != nil {
		return "", err
	}
	if _, err := os.Stat(bin); err != nil {
		return "", fmt.Errorf("its programs are missing; testbed/compare/run gets them: %w", err)
	}
	return bin, fill(bin, s)
}

// try runs all events on one system, and then removes its machines.
func (set settings) try(ctx context.Context, s system) (r result, err error) {
	bin, err := set.programsOf(s)
	if err != nil {
		return r, err
	}
	o := harness.Options{Bin: bin, Nodes: machines, OtherSystem: s.configure, Out: os.Stderr, Patience: patience, Logs: set.logs}
	if set.verbose {
		o.Progress = os.Stderr
	}
	fmt.Fprintf(os.Stderr, "%s: starting %d machines\n", s.title, machines)
	err = harness.Run(ctx, o, func(ctx context.Context, b *harness.Bed) error {
		t := trial{system: s, bed: b, left: slices.Clone(b.Nodes)}
		r, err = t.run(ctx)
		return err
	})
	return r, err
}

// fill puts the files that a system's machines need into its directory, and removes leftovers from
// an earlier run.
func fill(bin string, s system) error {
	for _, old := range []string{"keys", "token"} {
		if err := os.RemoveAll(filepath.Join(bin, old)); err != nil {
			return err
		}
	}
	const inPods = "\n    spec:\n"
	manifest := strings.Replace(harness.WebManifest(), inPods, inPods+s.pods, 1)
	if err := os.WriteFile(filepath.Join(bin, "web.yaml"), []byte(manifest), 0o644); err != nil {
		return err
	}
	images := []testbed.ImageSpec{{Name: testbed.DemoImage, Binary: "testbed-web", Path: "/web"}}
	if _, err := os.Stat(filepath.Join(bin, "pause")); err == nil {
		images = append(images, testbed.ImageSpec{Name: "moot.example/pause:v1", Binary: "pause", Path: "/pause", User: "65535:65535"})
	}
	for _, spec := range images {
		spec.Binary = filepath.Join(bin, spec.Binary)
		if err := testbed.BuildImage(spec, filepath.Join(bin, strings.TrimPrefix(spec.Path, "/")+".tar")); err != nil {
			return err
		}
	}
	return nil
}

func read(file string) (map[string]result, error) {
	results := map[string]result{}
	if file == "" {
		return results, nil
	}
	b, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return results, nil
	}
	if err == nil {
		err = json.Unmarshal(b, &results)
	}
	if err != nil {
		return nil, fmt.Errorf("read results: %w", err)
	}
	return results, nil
}

func write(file string, results map[string]result) error {
	if file == "" {
		return nil
	}
	b, err := json.MarshalIndent(results, "", "  ")
	if err != nil {
		return err
	}
	return os.WriteFile(file, append(b, '\n'), 0o644)
}
