package main

import (
	"fmt"
	"os"

	"github.com/spf13/cobra"

	"github.com/mootkube/moot/node"
)

func newLeave() *cobra.Command {
	opts := options{Config: node.DefaultConfig()}
	cmd := &cobra.Command{
		Use:   "leave",
		Short: "Take this node out of the cluster",
		Long: `Take this node out of the cluster for good: another member has everything it
has, leadership is handed over, its Node goes, its pods are made anew elsewhere,
and the daemon ends and stays stopped, under systemd too. The cluster's keys and
objects, Secrets among them, are deleted from the disk. To use the machine
again, run moot reset, then moot up, with --join and a token to come back. To
stop a node for a while, stop the daemon instead.`,
		Example: "  sudo moot leave",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := opts.load(cmd.Flags()); err != nil {
				return err
			}
			if err := opts.client().Leave(cmd.Context(), say); err != nil {
				return err
			}
			if err := node.AwaitStop(cmd.Context(), opts.DataDir); err != nil {
				return err
			}
			if opts.HoldsKeys() {
				return fmt.Errorf("this node left the cluster, but keys are still in %s: run moot reset", opts.DataDir)
			}
			fmt.Printf("left the cluster; its keys and objects are deleted here, and moot reset removes the rest of %s\n", opts.DataDir)
			return nil
		},
	}
	opts.addSomeFlags(cmd.Flags(), "state-dir", "data-dir")
	return cmd
}

func newRemove() *cobra.Command {
	opts := options{Config: node.DefaultConfig()}
	var force bool
	cmd := &cobra.Command{
		Use:   "remove NODE...",
		Short: "Take a member out of the cluster and lock its machine out",
		Long: `Take a member that will not come back out of the cluster: its name and number
are free again, and its Node goes. From then on no member accepts the machine's
certificates and kubeconfigs; one that comes back stays stopped until it joins
again with an empty data directory. Programs elsewhere that use a kubeconfig
which was copied from it need one of another node.

By removing a machine you confirm that it is off for good. Once all missing members
are removed, the rest runs StatefulSets and Jobs again, however few are left.

A living member is left alone, since moot leave on it moves its pods away first.
With --force it is locked out at once, for one that you no longer trust; its pods
are started elsewhere. They may run on there until the machine is switched off or
moot reset is run on it. What its disk holds also opens doors that this does not
close: run moot keys rotate afterwards.`,
		Example: `  sudo moot remove n3
  sudo moot remove n2 n3        # both are off for good
  sudo moot remove --force n3   # it was stolen while it ran`,
		Args: cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := opts.load(cmd.Flags()); err != nil {
				return err
			}
			for _, name := range args {
				if err := opts.client().Remove(cmd.Context(), name, force, say); err != nil {
					return err
				}
				fmt.Printf("removed %s\n", name)
			}
			return nil
		},
	}
	opts.addSomeFlags(cmd.Flags(), "state-dir")
	cmd.Flags().BoolVar(&force, "force", false, "also if it lives")
	return cmd
}

// say passes on what the daemon is doing.
func say(text string) { fmt.Fprintln(os.Stderr, printable(text)) }
