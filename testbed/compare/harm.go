package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"github.com/mootkube/moot/testbed/harm"
	"github.com/mootkube/moot/testbed/harness"
)

const harmHelp = `Check that small faults do no more harm in Moot than in upstream Kubernetes.

Usage: testbed/compare/run harm [flags] [CELL...]
       make harm HARM='[flags] [CELL...]'

A cell is one fault, such as cut-empty-20: the empty node is cut off for 20 s. CELL may be
a pattern, such as 'two-*'. Without one, all cells run. --list shows them.

Each cell runs the same workloads, with clients on every node. It fails if Moot restarts
more containers than upstream did, has an outage that is longer by over a second, or
breaks one of its own guarantees. docs/comparison.md has the details and the exceptions.

Results are saved after each cell, and cells that have passed are skipped. So the same
command resumes an interrupted pass, and repeats only what failed. At the end it prints a
table in Markdown, and exits with status 1 if a chosen cell has failed.

This needs root. A cell takes about a minute longer than its fault.

Examples:
  sudo testbed/compare/run harm                          a pass of Moot
  sudo testbed/compare/run harm --again 'stall-*'        these cells, even if they have passed
  sudo testbed/compare/run harm --upstream               record the cells that upstream lacks
  make bin/older/67ad17e && sudo testbed/compare/run harm \
      --older older/67ad17e --results bin/harm-old.json  another version of Moot

Flags:
`

// harmSettings are the flags of the harm matrix.
type harmSettings struct {
	settings
	root, older, record          string
	upstream, again, list, table bool
}

func runHarm(ctx context.Context, args []string) error {
	var set harmSettings
	flags := flag.NewFlagSet("harm", flag.ContinueOnError)
	flags.BoolVar(&set.list, "list", false, "list the cells, and run nothing")
	flags.BoolVar(&set.table, "table", false, "print the table of the saved results, and run nothing")
	flags.BoolVar(&set.again, "again", false, "also run the cells that have passed or are recorded")
	flags.BoolVar(&set.upstream, "upstream", false, "record upstream Kubernetes instead of testing Moot; the first run builds it")
	flags.StringVar(&set.older, "older", "", "subdirectory of bin with the version of Moot to test")
	flags.StringVar(&set.results, "results", "", "file with Moot's results (default bin/harm.json in the repository)")
	flags.StringVar(&set.record, "record", "", "file with upstream's results (default testbed/harm/upstream.json in the repository)")
	flags.StringVar(&set.logs, "logs", "", "directory for each cell's timeline, Events and daemon logs (default bin/harm-logs in the repository)")
	flags.StringVar(&set.root, "root", ".", "the repository; testbed/compare/run sets it")
	flags.StringVar(&set.bin, "bin", "", "directory with upstream's binaries in kubernetes/; testbed/compare/run creates it")
	flags.BoolVar(&set.verbose, "v", false, "print what the testbed does")
	flags.Usage = func() {
		fmt.Fprint(flags.Output(), harmHelp)
		flags.PrintDefaults()
	}
	if err := flags.Parse(args); err != nil {
		return err
	}
	cells, err := harm.Choose(flags.Args()...)
	if err != nil {
		return fmt.Errorf("%w; flags come first, and --list shows the cells", err)
	}
	if set.list {
		for _, c := range cells {
			fmt.Fprintf(os.Stdout, "%-26s %s\n", c.Name, c.Describe())
		}
		return nil
	}
	if set.root, err = filepath.Abs(set.root); err != nil {
		return err
	}
	for file, standard := range map[*string]string{&set.results: "bin/harm.json", &set.record: "testbed/harm/upstream.json", &set.logs: "bin/harm-logs"} {
		if *file == "" {
			*file = filepath.Join(set.root, standard)
		}
	}
	return set.pass(ctx, cells)
}

// pass runs the cells that need it, and prints the table.
func (set harmSettings) pass(ctx context.Context, cells []harm.Cell) error {
	moot, errMoot := harm.ReadResults(set.results)
	upstream, err := harm.ReadResults(set.record)
	if err := errors.Join(errMoot, err); err != nil {
		return err
	}
	system, results, file := harm.Moot(set.options(filepath.Join(set.root, "bin"), "moot")), moot, set.results
	if set.upstream {
		system, results, file = set.kubernetes(), upstream, set.record
	}
	passed := func(c harm.Cell) bool {
		r, measured := results[c.Name]
		return measured && (set.upstream || len(harm.Judge(c, r, upstream).Harm) == 0)
	}
	if !set.table {
		todo := slices.DeleteFunc(slices.Clone(cells), func(c harm.Cell) bool { return passed(c) && !set.again })
		fmt.Fprintf(os.Stderr, "running %d of %d cells; results go to %s\n", len(todo), len(cells), file)
		commit := set.commit(ctx)
		err = harm.Run(ctx, system, todo, func(c harm.Cell, r harm.Result) error {
			r.Version += commit
			results[c.Name] = r
			if !set.upstream {
				v := harm.Judge(c, r, upstream)
				fmt.Fprintf(os.Stderr, "%s: %s\n", c.Name, strings.Join(append([]string{v.String()}, v.Harm...), "\n  "))
			}
			return results.Write(file)
		})
		if failed := slices.DeleteFunc(slices.Clone(cells), passed); len(failed) > 0 {
			err = errors.Join(err, fmt.Errorf("%d of %d cells have not passed; their logs are in %s", len(failed), len(cells), set.logs))
		}
	}
	fmt.Fprint(os.Stdout, harm.Table(cells, moot, upstream))
	return err
}

// commit returns a suffix for Moot's version, which does not name the source by itself.
func (set harmSettings) commit(ctx context.Context) string {
	switch {
	case set.upstream:
		return ""
	case set.older != "":
		return " in bin/" + set.older
	}
	out, err := exec.CommandContext(ctx, "git", "-C", set.root, "rev-parse", "--short", "HEAD").Output()
	if err != nil {
		return "" // not a clone
	}
	return " at commit " + strings.TrimSpace(string(out))
}

func (set harmSettings) options(bin, system string) harness.Options {
	o := harness.Options{Bin: bin, Older: set.older, Out: os.Stderr, Logs: filepath.Join(set.logs, system)}
	if set.verbose {
		o.Progress = os.Stderr
	}
	return o
}

// kubernetes adapts the comparison's upstream Kubernetes to the matrix.
func (set harmSettings) kubernetes() harm.System {
	s := kubernetes()
	on := func(b *harness.Bed) *trial { return &trial{system: s, bed: b, left: b.Nodes} }
	return harm.System{
		Options: func(nodes int) (harness.Options, error) {
			bin, err := set.programsOf(s)
			o := set.options(bin, s.name)
			o.Older, o.OtherSystem = "", upstream(nodes)
			return o, err
		},
		Prepare: func(ctx context.Context, b *harness.Bed) (string, error) {
			t := on(b)
			if err := t.prepareAll(ctx); err != nil {
				return "", err
			}
			return t.shell(ctx, b.Nodes[0], s.version)
		},
		Leader: func(ctx context.Context, b *harness.Bed) (string, error) { return on(b).findLeader(ctx) },
	}
}
