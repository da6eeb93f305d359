package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/mootkube/moot/node"
	"github.com/mootkube/moot/node/config"
)

func newUp() *cobra.Command {
	opts := options{Config: config.Default()}
	cmd := &cobra.Command{
		Use:   "up",
		Short: "Start a node in the foreground",
		Long: `Start a node in the foreground: store, Kubernetes API, controllers, scheduler,
containerd and kubelet, all in one process. It prints a line as each component is
ready, then READY. Ctrl-C or SIGTERM stops the daemon; pods keep running, and the
next moot up takes them over.

The first machine creates a cluster and prints the command for others to join,
unless its output goes to systemd's journal. An existing member needs no token.
It uses --join to find the other members if it has lost contact with them.

Every flag can also be set in ` + defaultConfigFile + ` under the same name
without the dashes; the command line takes precedence.`,
		Example: `  sudo moot up
  sudo moot up --node-ip 192.0.2.10 --data-dir /srv/moot
  echo moot1.… | sudo moot up --join 192.0.2.10:7443 --token-file -     # join a cluster
  sudo moot up --join 192.0.2.10:7443 --token-file /etc/moot/token
  sudo moot up --tls-san api.example.org                  # a name that resolves to all nodes
  sudo moot up --kubelet-arg max-pods=50 --apiserver-arg audit-log-path=/var/log/audit.log

  # ` + defaultConfigFile + `
  node-ip: 192.0.2.11
  join: 192.0.2.10:7443
  token-file: /etc/moot/token
  kubelet-arg: [max-pods=50]`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			log, err := opts.settle(cmd.Context(), cmd.Flags())
			if err != nil {
				return err
			}
			opts.ShowToken = !inJournal(os.Stdout, os.Getenv("JOURNAL_STREAM"))
			opts.Program = "/proc/self/exe" // this binary can also act as the helper
			environment := os.Environ()
			notifier, err := node.TakeNotifier()
			if err != nil {
				return err
			}
			ctx, cancel := context.WithCancel(cmd.Context())
			var running sync.WaitGroup
			running.Go(func() { paceGC(ctx) })
			running.Go(func() { paceProcs(ctx) })
			defer running.Wait()
			defer cancel()
			began := time.Now()
			n, err := node.New(opts.Config, log, func(e node.Progress) { printProgress(e, began) }, notifier)
			if err != nil {
				return err
			}
			err = n.Run(ctx)
			switch {
			case errors.Is(err, node.ErrStartAgain):
				return restart{cause: err, ran: time.Since(began), environment: environment, log: log}
			case node.NoLongerMember(err):
				return stayStopped(ctx, err, serviceOf(ctx, os.Getpid()))
			}
			return err
		},
	}
	opts.addFlags(cmd.Flags())
	return cmd
}

// inJournal reports whether output goes to systemd's journal. It compares device and inode with
// JOURNAL_STREAM, as systemd.exec(5) advises, because child processes inherit the variable even if
// their output is redirected.
func inJournal(output *os.File, stream string) bool {
	info, err := output.Stat()
	if err != nil {
		return false
	}
	stat, ok := info.Sys().(*syscall.Stat_t)
	return ok && stream == fmt.Sprintf("%d:%d", stat.Dev, stat.Ino)
}

func printProgress(e node.Progress, began time.Time) {
	e = printable(e)
	if e.Ready {
		fmt.Printf("READY  %s after %s\n", e.Name, time.Since(began).Round(10*time.Millisecond))
		for _, line := range e.Notes {
			fmt.Printf("       %s\n", line)
		}
		return
	}
	fmt.Printf("%6.2fs  %-22s %s\n", time.Since(began).Seconds(), e.Name, e.Took.Round(time.Millisecond))
	for _, line := range e.Notes {
		fmt.Printf("         %s\n", line)
	}
}
