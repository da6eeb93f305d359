// Command play runs a scenario on a cluster whose web service is under load: nodes lose power,
// links fail and users make changes. It reports how long each recovery took, in the terminal and on
// a web page, and fails if a required condition does not hold.
//
// A scenario is a short YAML file (scenarios, file.go) with steps (actions.go) and the conditions
// that must hold after them (conditions.go). player.go runs it, watch.go observes the cluster,
// clients.go generates the load, and story.go reports the events. soak.go injects random faults
// instead of a scenario.
package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/go-logr/logr"
	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
	"golang.org/x/term"
	"k8s.io/klog/v2"

	"github.com/mootkube/moot/node/dashboard"
	"github.com/mootkube/moot/testbed"
	"github.com/mootkube/moot/testbed/harness"
)

const (
	momentEvery = 500 * time.Millisecond // sampling interval of the page
	roomForFive = 6 << 30                // bytes of memory that five nodes need
	maxNodes    = 20
	maxPods     = 100 // below each node's default limit of 110
	maxSteps    = 500 // a page keeps 1,000 events
)

func main() {
	testbed.Reexec()
	klog.SetLogger(logr.Discard()) // requests fail when nodes do; the story reports that
	ctx, stop := signal.NotifyContext(context.Background(), unix.SIGINT, unix.SIGTERM)
	err := newRoot().ExecuteContext(ctx)
	early := ctx.Err() != nil
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "testbed:", err)
	}
	switch {
	case early:
		os.Exit(130) // as shells report Ctrl+C
	case err != nil:
		os.Exit(1)
	}
}

// settings are the flags of run.
type settings struct {
	bin, page, listen, logs string
	nodes                   int
	all, check, verbose     bool
}

// newRoot returns the commands that testbed delegates to this binary.
func newRoot() *cobra.Command {
	root := &cobra.Command{Use: "testbed", SilenceUsage: true, SilenceErrors: true}
	root.AddCommand(newRun(), newSoak())
	return root
}

func newRun() *cobra.Command {
	set := settings{bin: "bin", listen: "127.0.0.1:0"}
	cmd := &cobra.Command{
		Use:   "run NAME|FILE...",
		Short: "Run fault scenarios on a cluster and measure its recovery",
		Long:  long(),
		Example: `  sudo bin/testbed run chaos
  sudo bin/testbed run --nodes 3 --page story.html my.yaml
  sudo bin/testbed run --all
  bin/testbed run --check my.yaml`,
		RunE: func(cmd *cobra.Command, args []string) error {
			if set.all {
				args = append(args, scenarioNames()...)
			}
			if len(args) == 0 {
				return cmd.Help()
			}
			return set.runAll(cmd.Context(), args)
		},
	}
	f := cmd.Flags()
	f.BoolVar(&set.all, "all", false, "run all built-in scenarios, one after the other")
	f.BoolVar(&set.check, "check", false, "only validate the scenarios")
	f.StringVar(&set.page, "page", "", "write the full report to this HTML file")
	f.StringVar(&set.listen, "listen", set.listen, "address of the live web page on this machine")
	f.StringVar(&set.logs, "logs", "", "directory for the daemons' logs when a scenario fails")
	f.IntVar(&set.nodes, "nodes", 0, "number of nodes (default: from the scenario, or 5; 3 if memory is too small for 5)")
	f.StringVar(&set.bin, "bin", set.bin, "directory of the binaries")
	f.BoolVarP(&set.verbose, "verbose", "v", false, "print what the testbed does")
	return cmd
}

// long describes the format of the files.
func long() string {
	var b strings.Builder
	b.WriteString("Start a cluster in network namespaces, run scenarios on it, and take it down.\nThis needs root.\n\nScenarios:\n")
	for _, name := range scenarioNames() {
		s, err := readScript(name)
		if err != nil {
			panic(err) // a test reads them all
		}
		fmt.Fprintf(&b, "  %-13s %s\n", name, s.About)
	}
	b.WriteString(`
A scenario is a YAML file:

  about: a cluster survives the loss of its leader
  nodes: 5
  steps:
    - deploy: 6
      then: 6 pods
    - crash: leader
      then: {one leader: 10s, 6 pods: 30s, answers: 30s}
      stays: {6 pods: 10s}

"disk: 2Gi" above the steps gives each node a separate data disk. The actions fill, slow
and repair need that. With "version: COMMIT", nodes run that version until they are
upgraded. Build it with make bin/older/COMMIT.

Each step has one action and may have these fields:

  then          conditions that must become true, within 3m or the time that follows
  stays         conditions that must remain true, for 3m or the time that follows
  text          description of the step in the report; NODES is replaced by its nodes
  optional      true: skip the step if there is no such node
  on            the nodes on which run runs its command (default: first)
  says          text that the command must print within 3m
  by            the latency that delay adds, up to 1s (default: 50ms)
  writes        writes per second that slow allows (default: 20)

Actions:
`)
	for _, name := range slices.Sorted(maps.Keys(actions)) {
		fmt.Fprintf(&b, "  %-13s %s\n", name, actions[name].about)
	}
	b.WriteString("\nNodes are names, such as n1, n2, or one of these:\n")
	for _, name := range slices.Sorted(maps.Keys(sets)) {
		fmt.Fprintf(&b, "  %-13s %s\n", name, sets[name].about)
	}
	b.WriteString("\nConditions:\n  N pods        at least N pods of the web service are ready, on each side of a partition\n")
	for _, name := range slices.Sorted(maps.Keys(conditions)) {
		fmt.Fprintf(&b, "  %-13s %s\n", name, conditions[name].about)
	}
	return strings.TrimSpace(b.String())
}

// fitting returns how many nodes this host can run well.
func fitting() int {
	var info unix.Sysinfo_t
	if err := unix.Sysinfo(&info); err != nil || info.Totalram*uint64(info.Unit) < roomForFive || runtime.NumCPU() < 2 {
		return 3
	}
	return 5
}

// runAll reads all scenarios before it runs the first.
func (set settings) runAll(ctx context.Context, names []string) error {
	scripts := make([]*script, len(names))
	for i, name := range names {
		var err error
		if scripts[i], err = readScript(name); err != nil {
			return err
		}
	}
	if set.check {
		return nil
	}
	if set.page != "" && len(names) > 1 {
		return errors.New("--page works with one scenario only")
	}
	var failed []error
	for i, s := range scripts {
		began := time.Now()
		err := s.possible(set.bin)
		if err != nil && set.all {
			_, _ = fmt.Fprintf(os.Stdout, "\n%s is skipped: %v\n", names[i], err)
			continue
		}
		if err == nil {
			err = set.run(ctx, names[i], s)
		}
		switch {
		case ctx.Err() != nil:
			return errors.Join(fmt.Errorf("%s: stopped early", names[i]), err)
		case err != nil:
			err = fmt.Errorf("%s: %w", names[i], err)
			failed = append(failed, err)
			_, _ = fmt.Fprintln(os.Stdout, "\nFAILED:", err)
		default:
			_, _ = fmt.Fprintf(os.Stdout, "\n%s: passed in %s\n", names[i], time.Since(began).Round(time.Second))
		}
	}
	if len(failed) > 0 && len(names) > 1 {
		return fmt.Errorf("%d of %d scenarios failed:\n%w", len(failed), len(names), errors.Join(failed...))
	}
	return errors.Join(failed...)
}

func (set settings) run(ctx context.Context, name string, script *script) error {
	nodes := cmp.Or(set.nodes, script.Nodes, fitting())
	if nodes < 1 || nodes > maxNodes {
		return fmt.Errorf("--nodes %d: want 1 to %d", nodes, maxNodes)
	}
	bin, err := filepath.Abs(set.bin)
	if err != nil {
		return err
	}
	listener, err := listen(set.listen)
	if err != nil {
		return err
	}
	story := newStory(title(cmp.Or(script.About, name)), set.teller())
	server := http.Server{Handler: story.page, ReadHeaderTimeout: 5 * time.Second}
	served := make(chan error, 1)
	go func() { served <- server.Serve(listener) }()
	_, _ = fmt.Fprintf(os.Stdout, "%s: %s\nWatch in a browser: http://%s\nStarting %d nodes …\n", name, script.About, listener.Addr(), nodes)

	o := harness.Options{Bin: bin, Nodes: nodes, Disk: int64(script.Disk), Older: script.older(), Out: io.Discard, Patience: patience, Logs: set.logs}
	if set.verbose {
		o.Progress = os.Stderr
	}
	err = harness.Run(ctx, o, func(ctx context.Context, b *harness.Bed) error {
		err := perform(ctx, b, story, script.Steps)
		if ctx.Err() != nil {
			err = nil // the error was caused by the interruption
		}
		if err != nil {
			story.add(dashboard.Fault, nil, "the scenario failed: %v", err)
		}
		story.end()
		_, _ = fmt.Fprintln(os.Stdout, "\nTaking the cluster down …")
		return err
	})
	if set.page != "" {
		if fileErr := dashboard.WriteFile(set.page, story.end()); fileErr != nil {
			err = errors.Join(err, fileErr)
		} else {
			_, _ = fmt.Fprintf(os.Stdout, "Full report: %s\n", set.page)
		}
	}
	err = errors.Join(err, server.Close())
	if serveErr := <-served; !errors.Is(serveErr, http.ErrServerClosed) {
		err = errors.Join(err, serveErr)
	}
	return err
}

// title capitalizes the first letter.
func title(s string) string {
	r, size := utf8.DecodeRuneInString(s)
	return string(unicode.ToUpper(r)) + s[size:]
}

// perform plays the steps while the cluster is watched.
func perform(ctx context.Context, b *harness.Bed, story *story, steps []step) error {
	c, err := newClients(b)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	g, ctx := errgroup.WithContext(ctx)
	p := &player{bed: b, clients: c, watcher: newWatcher(b), story: story, wiped: map[string]bool{}}
	p.startClients = sync.OnceFunc(func() { g.Go(func() error { c.run(ctx); return nil }) })
	g.Go(func() error {
		last := time.Now()
		return p.watcher.run(ctx, func(views []nodeView) {
			if time.Since(last) < momentEvery {
				return
			}
			last = time.Now()
			m := dashboard.Moment{Load: &dashboard.Load{}}
			m.Load.Served, m.Load.Failed = c.take()
			for _, v := range views {
				m.Nodes = append(m.Nodes, v.Node)
			}
			story.see(m)
		})
	})
	g.Go(func() error {
		defer cancel()
		return p.play(ctx, steps)
	})
	return g.Wait()
}

// listen listens for browsers. The page is only for this host.
func listen(addr string) (net.Listener, error) {
	host, _, err := net.SplitHostPort(addr)
	if ip := net.ParseIP(host); err != nil || host != "localhost" && (ip == nil || !ip.IsLoopback()) {
		return nil, fmt.Errorf("--listen %q: want a loopback address, such as 127.0.0.1:8080", addr)
	}
	l, err := net.Listen("tcp", addr)
	if err != nil {
		return nil, fmt.Errorf("listen for browsers: %w", err)
	}
	return l, nil
}

// teller returns a screen if the terminal is large enough, and plain lines otherwise.
func (set settings) teller() teller {
	out := int(os.Stdout.Fd())
	columns, rows, err := term.GetSize(out)
	if err != nil || columns < fewColumns || rows < fewRows || set.verbose {
		return &lines{out: os.Stdout}
	}
	return &screen{out: os.Stdout, size: func() (int, int) {
		if c, r, err := term.GetSize(out); err == nil && c > 0 && r > 1 {
			columns, rows = c, r
		}
		return columns, rows
	}}
}
