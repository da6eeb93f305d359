package main

import (
	"fmt"
	"os"

	"github.com/spf13/cobra"

	"github.com/mootkube/moot/node/config"
	"github.com/mootkube/moot/node/datadir"
)

func newLeave() *cobra.Command {
	opts := options{Config: config.Default()}
	cmd := &cobra.Command{
		Use:   "leave",
		Short: "Remove this node from the cluster",
		Long: `Remove this node from the cluster permanently. It first makes sure that another
member has all its data, and hands over leadership. Its Node is deleted and its pods
are recreated on other nodes. The daemon exits and stays stopped, also under systemd.
The cluster's keys and objects, including Secrets, are deleted from the disk.

To use the machine again, run moot reset and then moot up, with --join and a token
to rejoin. To stop a node temporarily, stop the daemon instead.`,
		Example: "  sudo moot leave",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := opts.load(cmd.Flags()); err != nil {
				return err
			}
			if err := opts.client().Leave(cmd.Context(), say); err != nil {
				return err
			}
			if err := datadir.AwaitStop(cmd.Context(), opts.DataDir); err != nil {
				return err
			}
			if opts.HasKeys() {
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
	opts := options{Config: config.Default()}
	var force bool
	cmd := &cobra.Command{
		Use:   "remove NODE...",
		Short: "Remove a member from the cluster and lock its machine out",
		Long: `Remove a member that will not come back. Its name and number become free, and its
Node is deleted. No member accepts the machine's certificates and kubeconfigs any
more. If the machine returns, its daemon stays stopped until it joins again with an
empty data directory. Programs that use a kubeconfig copied from it need one from
another node.

By removing a machine you confirm that it is permanently off. Once all missing members
are removed, the remaining ones run StatefulSets and Jobs again, however few they are.

A live member is not removed: run moot leave on it, which moves its pods away first.
Use --force for a member that you no longer trust. It is locked out at once and its
pods are started elsewhere. They may also keep running on it until it is switched off
or moot reset is run there. Its disk still holds valid keys of the cluster, so run
moot keys rotate afterwards.`,
		Example: `  sudo moot remove n3
  sudo moot remove n2 n3        # both are permanently off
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
	cmd.Flags().BoolVar(&force, "force", false, "remove the member even if it is alive")
	return cmd
}

// say prints a progress step from the daemon.
func say(text string) { fmt.Fprintln(os.Stderr, printable(text)) }
