// Command moot is all of Moot in one binary. `moot up` runs a node, and the other commands inspect
// or control one. Invoked under the name kubectl, it is kubectl.
//
// Only this package reads flags, the environment and the configuration file; other packages receive
// values. README.md in this directory says where to add a flag or a status line.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"sync"
	"syscall"
	_ "time/tzdata" // CronJobs name time zones, which a slim system lacks

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/mootkube/moot/node/kubeversion"
	"github.com/mootkube/moot/node/shim"
	"github.com/mootkube/moot/node/version"
)

func main() {
	if shim.Run() {
		return
	}
	kubeversion.AddBuild("moot-" + version.Moot)
	if filepath.Base(os.Args[0]) == "kubectl" {
		os.Exit(runKubectl(os.Args[1:], false))
	}
	root := newRoot()
	root.SetArgs(helpArgs(root, os.Args[1:]))
	os.Exit(run(root.ExecuteContext))
}

// run calls do and returns the exit status. The first SIGINT or SIGTERM cancels the context of do.
// A second one ends the process at once.
func run(do func(context.Context) error) int {
	signals := []os.Signal{os.Interrupt, syscall.SIGTERM}
	ctx, cancel := signal.NotifyContext(context.Background(), signals...)
	asked := make(chan os.Signal, 1) // holds a signal that ctx may not reflect yet
	signal.Notify(asked, signals...)
	stop := sync.OnceFunc(func() {
		cancel()
		signal.Stop(asked)
	})
	context.AfterFunc(ctx, stop)
	err := do(ctx)
	stop()
	err = startAgain(err, len(asked) > 0)
	var shown exitError
	switch {
	case err == nil:
		return 0
	case errors.As(err, &shown):
		return int(shown)
	default:
		fmt.Fprintf(os.Stderr, "moot: %s\n", errorText(err))
		return 1
	}
}

// exitError carries an exit status for an error that has already been shown.
type exitError int

func (e exitError) Error() string { return fmt.Sprintf("exit status %d", int(e)) }

func newRoot() *cobra.Command {
	root := &cobra.Command{
		Use:   "moot",
		Short: "Kubernetes without masters: every node is equal and runs the full stack",
		Example: `  sudo moot check                      # check this machine and the settings
  sudo moot up                         # start a node in the foreground
  sudo moot token create               # let another machine join
  sudo moot kubectl get pods -A        # use the cluster
  sudo moot image import app.tar       # load an image without a registry
  sudo moot status                     # show the state of node and cluster
  sudo moot dashboard                  # the same and more, in a browser
  sudo moot backup cluster.backup      # save the cluster's state to a file`,
		SilenceUsage:  true,
		SilenceErrors: true,
	}
	// Upstream's packages register a global --version flag.
	if flag := pflag.Lookup("version"); flag != nil {
		flag.Hidden = true
	}
	root.AddCommand(newUp(), newKubectl(), newImage(), newStatus(), newCheck(), newVersion(),
		newToken(), newLeave(), newRemove(), newReset(), newKeys(), newConflicts(), newBackup(), newRestore(), newDashboard(), newWitness(), newDocs())
	return root
}
