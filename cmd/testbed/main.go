// Command testbed runs clusters of moot on one machine and injects faults. See package testbed.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/mootkube/moot/testbed"
)

func main() {
	testbed.Reexec()
	ctx, stop := signal.NotifyContext(context.Background(), unix.SIGINT, unix.SIGTERM)
	defer stop()
	err := newRoot().ExecuteContext(ctx)
	var status exitStatus
	switch {
	case err == nil:
		return
	case errors.As(err, &status):
		stop()
		os.Exit(int(status))
	}
	fmt.Fprintln(os.Stderr, "testbed:", err)
	stop()
	os.Exit(1)
}

// exitStatus is the exit status of a command on a node. testbed exits with it and prints no error.
type exitStatus int

func (e exitStatus) Error() string { return fmt.Sprintf("exit status %d", int(e)) }

// options are the flags of all commands.
type options struct {
	dir string
	bin string
}

func newRoot() *cobra.Command {
	o := &options{}
	root := &cobra.Command{
		Use:   "testbed",
		Short: "Run clusters of moot on this machine and inject faults",
		Long: `Run clusters of moot on this machine and inject faults.

Each node is a small machine with separate namespaces and cgroups, on a bridge
without an uplink. All files are in one directory; down removes everything.`,
		Example: `  sudo testbed up --nodes 3
  sudo testbed exec n1 -- kubectl get pods -A
  sudo testbed kill n1; sudo testbed start n1
  sudo testbed cut n1,n2 n3; sudo testbed heal
  sudo testbed down`,
		SilenceUsage:  true,
		SilenceErrors: true,
	}
	root.PersistentFlags().StringVar(&o.dir, "dir", ".testbed", "directory of the cluster")
	root.PersistentFlags().StringVar(&o.bin, "bin", "", "directory of the binaries under test (default: the directory of testbed)")
	root.AddCommand(
		newUp(o), newDown(o), newStatus(o), newExec(o), newOutside(o), newLogs(o), newDemo(o),
		newKill(o), newStop(o), newShutdown(o), newCrash(o), newStart(o), newPause(o), newResume(o),
		newStall(o), newContinue(o),
		newCut(o), newLose(o), newHeal(o), newUnplug(o), newPlug(o),
		newImage(o), newRegistry(o),
		newPlayCommand(o, "run", "Run fault scenarios on a cluster and measure its recovery"),
		newPlayCommand(o, "soak", "Inject random faults for hours and check every response"),
	)
	return root
}

// config resolves the flags.
func (o *options) config() (testbed.Config, error) {
	dir, err := filepath.Abs(o.dir)
	if err != nil {
		return testbed.Config{}, err
	}
	bin := o.bin
	if bin == "" {
		exe, err := os.Executable()
		if err != nil {
			return testbed.Config{}, err
		}
		bin = filepath.Dir(exe)
	}
	if bin, err = filepath.Abs(bin); err != nil {
		return testbed.Config{}, err
	}
	cfg := testbed.DefaultConfig(dir, bin)
	cfg.Progress = os.Stderr
	return cfg, nil
}

// cluster is a handle on the cluster in --dir.
func (o *options) cluster() (*testbed.Cluster, error) {
	cfg, err := o.config()
	if err != nil {
		return nil, err
	}
	return testbed.New(cfg)
}
