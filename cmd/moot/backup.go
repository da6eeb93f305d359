package main

import (
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/mootkube/moot/node/api"
	"github.com/mootkube/moot/node/backup"
	"github.com/mootkube/moot/node/config"
)

func newBackup() *cobra.Command {
	opts := options{Config: config.Default()}
	cmd := &cobra.Command{
		Use:   "backup FILE",
		Short: "Back up the state of the running cluster to a file",
		Long: `Write a consistent snapshot of the cluster's objects, keys and settings to a file.
The file has a checksum that is verified when it is read. Any member can write a
backup, even one that is partitioned from the others. Images and volumes are not
included.

The file contains the cluster's private keys and all Secrets. Only its owner can
read it; keep it that way. An existing file is not overwritten.`,
		Example: `  sudo moot backup /srv/backup/moot-$(date +%F)
  sudo moot restore /srv/backup/moot-2026-11-24      # on a machine without a node`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := opts.load(cmd.Flags()); err != nil {
				return err
			}
			s, err := opts.client().Backup(cmd.Context(), args[0], writeProgress())
			if err != nil {
				return err
			}
			info, err := os.Stat(args[0])
			if err != nil {
				return fmt.Errorf("read the size of the backup: %w", err)
			}
			fmt.Printf("wrote %d keys, %.1f MiB, as %s (%.1f MiB); it holds the cluster's keys: keep it safe\n",
				s.Keys, float64(s.Bytes)/(1<<20), args[0], float64(info.Size())/(1<<20))
			return nil
		},
	}
	opts.addSomeFlags(cmd.Flags(), "state-dir")
	return cmd
}

// writeProgress returns a function that prints the bytes written, at most every two seconds.
func writeProgress() func(int64) {
	last := time.Now()
	return func(n int64) {
		if time.Since(last) >= 2*time.Second {
			last = time.Now()
			fmt.Fprintf(os.Stderr, "%d MiB written\n", n>>20)
		}
	}
}

func newRestore() *cobra.Command {
	opts := options{Config: config.Default()}
	var living, dry, newKeys bool
	cmd := &cobra.Command{
		Use:   "restore FILE",
		Short: "Create a new cluster from a backup, or restore into the running cluster",
		Long: `Create a new cluster from a backup, in a data directory that holds no node. Then
start it with moot up and join other machines to it. Objects are restored, and
kubeconfigs and service account tokens stay valid. Machines of the old cluster
cannot connect to the new one; they must join again with an empty data directory.
With --new-keys, all earlier kubeconfigs, certificates and tokens stop working.
Use it if someone else may have the old keys.

With --into-living, restore the backup into the cluster that runs here, as new
writes. Missing objects are recreated, changed objects are reverted, and nothing
is deleted. Nodes, endpoints and pods that have a controller are skipped, because
they depend on the current machines. So are PersistentVolumeClaims and volumes
that are now bound elsewhere.

A damaged or truncated file is rejected before anything is written.`,
		Example: `  sudo moot restore /srv/backup/moot-2026-11-24 && sudo moot up
  sudo moot restore --new-keys /srv/backup/moot-2026-11-24 && sudo moot up
  sudo moot restore /srv/backup/moot-2026-11-24 --into-living --dry-run
  sudo moot restore /srv/backup/moot-2026-11-24 --into-living`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := opts.load(cmd.Flags()); err != nil {
				return err
			}
			if living && newKeys {
				return errors.New("--new-keys is for a new cluster and cannot be used with --into-living")
			}
			if living {
				return opts.client().Restore(cmd.Context(), args[0], dry, func(text string) { fmt.Println(printable(text)) })
			}
			if dry {
				return errors.New("--dry-run needs --into-living")
			}
			if err := opts.completeName(); err != nil {
				return err
			}
			done, err := backup.Restore(cmd.Context(), backup.Target{DataDir: opts.DataDir, NodeName: opts.NodeName, Kubernetes: api.Minor()}, args[0], newKeys, say)
			if err != nil {
				return err
			}
			fmt.Printf("restored %d keys of %s, as of %s, into %s; start it with: sudo moot up\n", done.Keys, printable(done.Summary.Header.Node),
				done.Summary.Header.Created.Local().Format(time.DateTime), opts.DataDir)
			return nil
		},
	}
	opts.addSomeFlags(cmd.Flags(), "data-dir", "state-dir", "node-name")
	cmd.Flags().BoolVar(&newKeys, "new-keys", false, "for a new cluster: create new CAs and a new service account key")
	cmd.Flags().BoolVar(&living, "into-living", false, "restore into the cluster that runs on this machine")
	cmd.Flags().BoolVar(&dry, "dry-run", false, "with --into-living: only count what would be written")
	return cmd
}
