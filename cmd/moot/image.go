package main

import (
	"errors"
	"fmt"
	"os"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"github.com/mootkube/moot/node/config"
	"github.com/mootkube/moot/node/runtime"
)

func newImage() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "image",
		Short: "Import, list and remove container images",
		Example: `  sudo moot image import app.tar
  sudo moot image ls
  sudo moot image rm app:1`,
	}
	cmd.AddCommand(newImageImport(), newImageList(), newImageRemove())
	return cmd
}

// atLeastOne requires an argument. missing is the error text if there is none.
func atLeastOne(missing string) cobra.PositionalArgs {
	return func(_ *cobra.Command, args []string) error {
		if len(args) == 0 {
			return errors.New(missing)
		}
		return nil
	}
}

func newImageList() *cobra.Command {
	opts := options{Config: config.Default()}
	var output string
	cmd := &cobra.Command{
		Use:     "ls",
		Aliases: []string{"list"},
		Short:   "List the images on this node",
		Long: `List the images on this node. Pinned ones were imported or belong to Moot: the
kubelet never deletes them, however full the disk is. Others come from a registry
or another node, and are deleted when no pod uses them and the disk fills up.

A pod may ask for an image by its digest, as in app@sha256:...; -o json has the
whole digest.`,
		Example: "  sudo moot image ls\n  sudo moot image ls -o json",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := opts.load(cmd.Flags()); err != nil {
				return err
			}
			images, err := runtime.List(cmd.Context(), opts.RuntimeSocket())
			if err != nil {
				return err
			}
			switch output {
			case "json":
				return printJSON(images)
			case "":
				w := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
				fmt.Fprintln(w, "IMAGE\tDIGEST\tSIZE\tPINNED")
				for _, image := range printable(images) {
					fmt.Fprintf(w, "%s\t%.19s\t%.1f MiB\t%s\n", image.Name, image.Digest, float64(image.Size)/(1<<20), yesNo(image.Pinned))
				}
				return w.Flush()
			default:
				return fmt.Errorf("-o %q: must be json, or left out", output)
			}
		},
	}
	opts.addSomeFlags(cmd.Flags(), "state-dir")
	cmd.Flags().StringVarP(&output, "output", "o", "", "json for a machine to read")
	return cmd
}

func yesNo(b bool) string {
	if b {
		return "yes"
	}
	return "no"
}

func newImageRemove() *cobra.Command {
	opts := options{Config: config.Default()}
	var force bool
	cmd := &cobra.Command{
		Use:     "rm IMAGE...",
		Aliases: []string{"remove"},
		Short:   "Remove images from this node",
		Long: `Remove images from this node, imported ones too. An image with several names
stays until the last one is removed; its ID stands for all of them. Images that a
pod on this node uses are refused. Copies on other nodes stay.`,
		Example: "  sudo moot image rm app:1 docker.io/library/web:2",
		Args:    atLeastOne("remove image: name one; moot image ls lists them"),
		RunE: func(cmd *cobra.Command, images []string) error {
			if err := opts.load(cmd.Flags()); err != nil {
				return err
			}
			var errs []error
			for _, image := range images {
				removed, err := runtime.Remove(cmd.Context(), opts.RuntimeSocket(), image, force)
				errs = append(errs, err)
				for _, name := range removed {
					fmt.Println(printable(name))
					if file := runtime.PreloadedFrom(opts.DataDir, name); file != "" {
						fmt.Fprintf(os.Stderr, "%s comes back when moot starts: remove %s too\n", printable(name), file)
					}
				}
			}
			return errors.Join(errs...)
		},
	}
	opts.addSomeFlags(cmd.Flags(), "state-dir", "data-dir")
	cmd.Flags().BoolVar(&force, "force", false, "remove an image that pods use: they run on, but cannot be restarted")
	return cmd
}
