package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"os"
	"os/signal"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"
	"golang.org/x/term"

	"github.com/mootkube/moot/testbed"
)

func newUp(o *options) *cobra.Command {
	var (
		nodes      int
		daemon     string
		args       []string
		standalone bool
		timeout    time.Duration
		memoryMiB  int64
		cpus       float64
	)
	cmd := &cobra.Command{
		Use:   "up",
		Short: "Start a cluster and wait until every node is Ready",
		Long: `Start a cluster and wait until every node is Ready. The first node creates the
cluster, and the others join in parallel with a token from the first.`,
		Example: `  sudo testbed up --nodes 3
  sudo testbed up --moot-arg=--kubelet-arg=max-pods=20`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			cfg, err := o.config()
			if err != nil {
				return err
			}
			cfg.DaemonArgs, cfg.Standalone, cfg.ReadyTimeout = args, standalone, timeout
			cfg.Limits = testbed.Limits{Memory: memoryMiB << 20, MilliCPU: int(math.Ceil(cpus * 1000))}
			if daemon != "" {
				cfg.Daemon, cfg.CheckNode = strings.Fields(daemon), nil
			}
			c, err := testbed.New(cfg)
			if err != nil {
				return err
			}
			return c.Up(cmd.Context(), nodes)
		},
	}
	f := cmd.Flags()
	f.IntVar(&nodes, "nodes", 1, "number of nodes")
	f.Int64Var(&memoryMiB, "memory", 0, "memory of each node in MiB (default: no limit)")
	f.Float64Var(&cpus, "cpus", 0, "processor time of each node in cores, such as 0.5 (default: no limit)")
	f.StringArrayVar(&args, "moot-arg", nil, "flag for moot up on every node (repeatable)")
	f.StringVar(&daemon, "daemon", "", `command to run instead of "moot up"; its readiness notification is trusted`)
	f.BoolVar(&standalone, "standalone", false, "do not join the nodes into one cluster")
	f.DurationVar(&timeout, "timeout", 5*time.Minute, "how long a node may take to become Ready")
	return cmd
}

func newDown(o *options) *cobra.Command {
	return &cobra.Command{
		Use:   "down",
		Short: "Stop the cluster and remove everything, including disks and logs",
		Args:  cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := o.cluster()
			if err != nil {
				return err
			}
			return c.Down(cmd.Context())
		},
	}
}

func newExec(o *options) *cobra.Command {
	return &cobra.Command{
		Use:   "exec NODE -- COMMAND [ARG...]",
		Short: "Run a command on a node",
		Long: `Run a command in all namespaces of a node and in a separate leaf cgroup, with
KUBECONFIG set and the binaries under test first on PATH. Input, output,
signals and the exit status are passed through.`,
		Example: `  sudo testbed exec n1 -- kubectl get pods -A
  sudo testbed exec n1 -- kubectl apply -f - <app.yaml`,
		Args: func(cmd *cobra.Command, args []string) error {
			if cmd.ArgsLenAtDash() != 1 || len(args) < 2 {
				return errors.New("usage: testbed exec NODE -- COMMAND [ARG...]")
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := o.cluster()
			if err != nil {
				return err
			}
			return passThrough(cmd.Context(), args[1:], func(ctx context.Context, command testbed.Command) (int, error) {
				return c.Exec(ctx, args[0], command)
			})
		},
	}
}

func newOutside(o *options) *cobra.Command {
	return &cobra.Command{
		Use:   "outside -- COMMAND [ARG...]",
		Short: "Run a command as an external client on the nodes' network",
		Long: `Run a command in a separate network namespace on the nodes' bridge, with this
machine's files. Input, output, signals and the exit status are passed through.`,
		Example: `  sudo testbed outside -- curl -s http://10.77.0.11/`,
		Args: func(cmd *cobra.Command, args []string) error {
			if cmd.ArgsLenAtDash() != 0 || len(args) == 0 {
				return errors.New("usage: testbed outside -- COMMAND [ARG...]")
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := o.cluster()
			if err != nil {
				return err
			}
			m, err := c.Machine(cmd.Context(), "outside")
			if err != nil {
				return err
			}
			return passThrough(cmd.Context(), args, m.Exec)
		},
	}
}

// passThrough runs a command on a node or machine as if it ran locally.
func passThrough(ctx context.Context, argv []string, run func(context.Context, testbed.Command) (int, error)) error {
	wd, err := os.Getwd()
	if err != nil {
		wd = "/"
	}
	signals := make(chan os.Signal, 16)
	signal.Notify(signals, unix.SIGINT, unix.SIGQUIT, unix.SIGTERM, unix.SIGHUP, unix.SIGUSR1, unix.SIGUSR2)
	defer signal.Stop(signals)
	pass := (<-chan os.Signal)(signals)
	if term.IsTerminal(int(os.Stdin.Fd())) {
		// The terminal sends them to the command as well.
		pass = without(ctx, signals, unix.SIGINT, unix.SIGQUIT)
	}
	// Not the command's context: signals end the command, not us.
	code, err := run(context.WithoutCancel(ctx), testbed.Command{
		Argv: argv, Dir: wd, Stdin: os.Stdin, Stdout: os.Stdout, Stderr: os.Stderr, Signals: pass,
	})
	if err != nil {
		return err
	}
	if code != 0 {
		return exitStatus(code)
	}
	return nil
}

// without forwards all signals except those in drop, until the process ends.
func without(_ context.Context, in <-chan os.Signal, drop ...os.Signal) <-chan os.Signal {
	out := make(chan os.Signal, cap(in))
	go func() {
	next:
		for s := range in {
			for _, d := range drop {
				if s == d {
					continue next
				}
			}
			out <- s
		}
	}()
	return out
}

func newLogs(o *options) *cobra.Command {
	var follow bool
	cmd := &cobra.Command{
		Use:   "logs NODE",
		Short: "Print the log of a node's daemon",
		Args:  cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := o.cluster()
			if err != nil {
				return err
			}
			return c.Logs(cmd.Context(), args[0], os.Stdout, follow)
		},
	}
	cmd.Flags().BoolVarP(&follow, "follow", "f", false, "keep printing new log lines")
	return cmd
}

func newStatus(o *options) *cobra.Command {
	var output string
	cmd := &cobra.Command{
		Use:   "status",
		Short: "Show the nodes, partitions and registries of the cluster",
		Args:  cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := o.cluster()
			if err != nil {
				return err
			}
			st, err := c.Status(cmd.Context())
			if err != nil {
				return err
			}
			switch output {
			case "":
				return printStatus(os.Stdout, st)
			case "json":
				enc := json.NewEncoder(os.Stdout)
				enc.SetIndent("", "  ")
				return enc.Encode(st)
			}
			return fmt.Errorf("unknown output format %q: want json", output)
		},
	}
	cmd.Flags().StringVarP(&output, "output", "o", "", "output format: json")
	return cmd
}

func printStatus(out io.Writer, st testbed.Status) error {
	w := tabwriter.NewWriter(out, 0, 0, 3, ' ', 0)
	fmt.Fprintln(w, "NODE\tADDRESS\tPOWER\tDAEMON\tPID\tBOOTS\tSAYS")
	for _, n := range st.Nodes {
		daemon, pid := "-", "-"
		switch {
		case n.Ready:
			daemon = "ready"
		case n.PID != 0:
			daemon = "starting"
		case n.Exit != "":
			daemon = "ended"
		}
		if n.PID != 0 {
			pid = fmt.Sprint(n.PID)
		}
		says := n.Text
		if n.Exit != "" {
			says = n.Exit
		}
		power := n.Power
		if n.Link != "" {
			power += ", " + n.Link
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%d\t%s\n", n.Name, n.Address, power, daemon, pid, n.Boots, says)
	}
	for _, r := range st.Registries {
		fmt.Fprintf(w, "registry %s\t%s\t%s\n", r.Name, r.Address, r.Host)
	}
	for _, c := range st.Cuts {
		fmt.Fprintf(w, "cut\t%s | %s\n", c[0], c[1])
	}
	for _, c := range st.OneWay {
		fmt.Fprintf(w, "cut\t%s > %s\n", c[0], c[1])
	}
	for _, node := range slices.Sorted(maps.Keys(st.Loss)) {
		fmt.Fprintf(w, "loses\t%s %d%%\n", node, st.Loss[node])
	}
	return w.Flush()
}
