package main

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"
)

// newPlayCommand returns a command that executes the separate play binary. The testbed binary is
// also the init process of each node, so it must stay small and cannot link the Kubernetes clients.
func newPlayCommand(o *options, name, short string) *cobra.Command {
	return &cobra.Command{
		Use:                name,
		Short:              short,
		DisableFlagParsing: true,
		RunE: func(_ *cobra.Command, args []string) error {
			cfg, err := o.config()
			if err != nil {
				return err
			}
			play := filepath.Join(cfg.Bin, "play")
			err = unix.Exec(play, slices.Concat([]string{play, name, "--bin", cfg.Bin}, args), os.Environ())
			return fmt.Errorf("start %s (run make build to build it): %w", play, err)
		},
	}
}
