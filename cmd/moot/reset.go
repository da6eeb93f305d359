package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/mootkube/moot/node/config"
	"github.com/mootkube/moot/node/control"
	"github.com/mootkube/moot/node/datadir"
	"github.com/mootkube/moot/node/reset"
)

func newReset() *cobra.Command {
	opts := options{Config: config.Default()}
	var r resetRun
	cmd := &cobra.Command{
		Use:   "reset",
		Short: "Remove Moot from this machine",
		Long: `Remove Moot from this machine: pods and their processes, mounts, cgroups, eBPF
programs, firewall tables, addresses, routes, network interfaces, and all data and
keys. Kernel settings that Moot changed are restored. It lists what it will remove
and asks for confirmation.

If other members are alive, the node first leaves the cluster, as with moot leave,
and they take over its pods. A running daemon is stopped. Its systemd service is
disabled, because the next boot would otherwise create a new cluster. The command
also works if the daemon can no longer start, and it is safe to repeat.

Other programs' containers, mounts, firewall tables and files are kept, except pods
in an external runtime that the node used (container-runtime-endpoint). Also kept are
` + defaultConfigFile + ` and the moot binary.`,
		Example: `  sudo moot reset                # list, ask, remove
  sudo moot reset --dry-run      # only list
  sudo moot reset --keep-data    # keep the data directory: the next moot up is the same member again
  sudo moot reset --yes --data-dir /srv/moot`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if os.Geteuid() != 0 {
				return errors.New("only root can remove Moot; run it with sudo")
			}
			if err := opts.load(cmd.Flags()); err != nil {
				return fmt.Errorf("%w; to reset without the file, use --config /dev/null, and add --data-dir and --state-dir if the file set them", err)
			}
			r.Config = opts.Config
			return r.run(cmd.Context(), os.Stdin, os.Stdout)
		},
	}
	cmd.Flags().BoolVarP(&r.yes, "yes", "y", false, "do not ask for confirmation")
	cmd.Flags().BoolVar(&r.dryRun, "dry-run", false, "only list what would be removed")
	cmd.Flags().BoolVar(&r.KeepData, "keep-data", false, "keep the data directory: state, keys, images and volumes")
	opts.addSomeFlags(cmd.Flags(), "state-dir", "data-dir", "cgroup-root")
	return cmd
}

// resetRun is the state of one run of moot reset.
type resetRun struct {
	reset.Node
	yes, dryRun bool

	pid     int    // of the daemon, 0 if none runs
	service string // the systemd service that starts the daemon
	others  int    // number of other live members, according to the daemon
}

func (r *resetRun) run(ctx context.Context, in io.Reader, out io.Writer) error {
	items, err := r.Leftovers(ctx)
	if err != nil {
		return err
	}
	r.inspect(ctx)
	steps := r.steps()
	if len(items)+len(steps) == 0 {
		fmt.Fprintln(out, "nothing of Moot is on this machine")
		return nil
	}
	for _, step := range steps {
		fmt.Fprintln(out, "first:   "+step)
	}
	for _, item := range items {
		fmt.Fprintln(out, "remove:  "+printable(item.Name))
	}
	if r.dryRun {
		return nil
	}
	if !r.yes {
		if err := confirm(in, out); err != nil {
			return err
		}
	}
	name := r.Config.MemberName() // read it before it is deleted
	if err := r.leave(ctx); err != nil {
		return err
	}
	if err := r.stop(ctx); err != nil {
		return err
	}
	if err := r.Run(ctx, func(text string) { fmt.Fprintln(out, "removing "+printable(text)) }); err != nil {
		return fmt.Errorf("%w\nnot everything was removed; fix the problem and run moot reset again", err)
	}
	fmt.Fprintln(out, "Moot is removed from this machine")
	if name != "" && !r.leaves() && !r.KeepData {
		fmt.Fprintf(out, "if it was not the only member of its cluster, run on another one: sudo moot remove %s\n", name)
	}
	return nil
}

// inspect finds the daemon, its systemd service and the number of live members.
func (r *resetRun) inspect(ctx context.Context) {
	if r.pid = datadir.DaemonPID(r.Config.DataDir); r.pid != 0 {
		r.service = serviceOf(ctx, r.pid)
		if status, err := control.FetchStatus(ctx, r.Config.StatusSocket()); err == nil {
			for _, m := range status.Members {
				if m.Live() && !m.Self {
					r.others++
				}
			}
		}
	}
	if r.service == "" {
		r.service = installedService(ctx)
	}
}

// leaves reports whether the node leaves its cluster. One that keeps its data
// stays a member.
func (r *resetRun) leaves() bool { return r.others > 0 && !r.KeepData }

func (r *resetRun) steps() []string {
	var steps []string
	if r.leaves() {
		steps = append(steps, fmt.Sprintf("leave the cluster, of which %d other members are alive: they take over the pods", r.others))
	}
	if r.pid != 0 {
		steps = append(steps, fmt.Sprintf("stop the daemon, process %d", r.pid))
	}
	if r.service != "" {
		steps = append(steps, "stop and disable "+r.service)
	}
	return steps
}

func (r *resetRun) leave(ctx context.Context) error {
	if !r.leaves() {
		return nil
	}
	if err := (control.Client{Socket: r.Config.StatusSocket()}).Leave(ctx, say); err != nil {
		return fmt.Errorf("leave the cluster: %w; to remove this node regardless, stop its daemon and run moot reset again, then moot remove %s on another member", err, r.Config.MemberName())
	}
	return nil
}

func (r *resetRun) stop(ctx context.Context) error {
	if r.service != "" {
		if _, err := systemctl(ctx, "disable", "--now", r.service); err != nil {
			return err
		}
	}
	// A daemon that left the cluster exits by itself.
	if pid := datadir.DaemonPID(r.Config.DataDir); pid != 0 && !r.leaves() {
		if err := syscall.Kill(pid, syscall.SIGTERM); err != nil && !errors.Is(err, syscall.ESRCH) {
			return fmt.Errorf("stop the daemon: %w", err)
		}
	}
	if r.pid == 0 {
		return nil
	}
	return datadir.AwaitStop(ctx, r.Config.DataDir)
}

func confirm(in io.Reader, out io.Writer) error {
	fmt.Fprint(out, "Remove all this? It cannot be undone. [y/N] ")
	answer, err := bufio.NewReader(in).ReadString('\n')
	if err != nil && answer == "" {
		return errors.New("no answer, nothing was removed; use --yes to skip the question")
	}
	switch strings.ToLower(strings.TrimSpace(answer)) {
	case "y", "yes":
		return nil
	}
	return errors.New("nothing was removed")
}
