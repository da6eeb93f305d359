package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/mootkube/moot/node/config"
	"github.com/mootkube/moot/node/runtime"
)

// someSkipped is the exit status of an import that left out a part of what it was given.
const someSkipped = exitError(2)

func newImageImport() *cobra.Command {
	opts := options{Config: config.Default()}
	var name string
	cmd := &cobra.Command{
		Use:   "import FILE...",
		Short: "Import image archives for the pods of the cluster",
		Long: `Load images from docker or OCI archives, plain or compressed with gzip or zstd,
so that pods can run them without a registry. The file - is standard input.

Other nodes copy an image from this node when a pod needs it, unless a registry
has an image of that name. Nodes with --peer-images=false or with an external
container runtime do not: import there too, and use imagePullPolicy: IfNotPresent.

The kubelet never deletes imported images here, however full the disk is; moot
image rm does. If an archive has no name for its image, give it one with --name;
otherwise only pods on this node can use the image, by the ID that is printed.

Images for other processors are listed and skipped. The exit status is 0 if all
images were imported, 2 if only some were, and 1 if none was.`,
		Example: `  docker save app:1 | sudo moot image import -
  sudo moot image import app.tar web.tar.gz
  docker save 3f2a9c | sudo moot image import --name app:1 -`,
		Args: atLeastOne("import image: name an archive, or - for standard input, as in: docker save app:1 | sudo moot image import -"),
		RunE: func(cmd *cobra.Command, files []string) error {
			if err := opts.load(cmd.Flags()); err != nil {
				return err
			}
			if name != "" && len(files) > 1 {
				return fmt.Errorf("--name %s: import one archive at a time", name)
			}
			return importAll(cmd.Context(), opts.RuntimeSocket(), files, name)
		},
	}
	opts.addSomeFlags(cmd.Flags(), "state-dir")
	cmd.Flags().StringVar(&name, "name", "", "name for the image, such as app:1, instead of the name in the archive")
	return cmd
}

// importAll imports what it can, names the rest, and returns the exit status.
func importAll(ctx context.Context, socket string, files []string, name string) error {
	imported, failed := 0, 0
	for _, file := range files {
		done, err := importOne(ctx, socket, file, name)
		if err != nil && (ctx.Err() != nil || len(files) == 1) {
			return err
		}
		for _, image := range done.Names {
			fmt.Println(printable(image))
			if hint := printable(pullHint(image)); hint != "" {
				fmt.Fprintln(os.Stderr, "moot:", hint)
			}
		}
		imported += len(done.Names)
		if err != nil {
			fmt.Fprintf(os.Stderr, "moot: %s\n", errorText(err))
			failed++
			continue
		}
		for _, skipped := range done.Skipped {
			fmt.Fprintf(os.Stderr, "moot: not imported: %s\n", printable(skipped.String()))
		}
		failed += len(done.Skipped)
	}
	return importStatus(imported, failed)
}

// pullHint returns advice for an imported image whose tag makes Kubernetes ask a registry
// at every start, and "" for other images.
func pullHint(image string) string {
	if !strings.HasSuffix(image, ":latest") {
		return ""
	}
	return fmt.Sprintf("set imagePullPolicy: IfNotPresent in pods that use %s; without it, Kubernetes asks a registry for this tag", image)
}

// importStatus is the exit status for numbers of images.
func importStatus(imported, failed int) error {
	switch {
	case failed == 0:
		return nil
	case imported == 0:
		return exitError(1)
	default:
		return someSkipped
	}
}

func importOne(ctx context.Context, socket, file, name string) (runtime.Imported, error) {
	archive := runtime.Archive{Path: file, ImageName: name, Progress: &runtime.Progress{}}
	if file == "-" {
		if isTerminal(os.Stdin) {
			return runtime.Imported{}, errors.New(
				"import standard input: nothing is piped into it; try: docker save app:1 | sudo moot image import -")
		}
		archive.Reader = os.Stdin
	}
	defer showProgress(file, archive.Progress)()
	return runtime.Import(ctx, socket, archive)
}

// showProgress says every two seconds how far an import is, until it is stopped.
func showProgress(file string, p *runtime.Progress) (stop func()) {
	done := make(chan struct{})
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		tick := time.NewTicker(2 * time.Second)
		defer tick.Stop()
		for {
			select {
			case <-done:
				return
			case <-tick.C:
				fmt.Fprintf(os.Stderr, "%s: %s\n", file, printable(describeProgress(p)))
			}
		}
	}()
	return func() {
		close(done)
		<-stopped
	}
}

func describeProgress(p *runtime.Progress) string {
	if image := p.Unpacking.Load(); image != nil {
		return "unpacking " + *image
	}
	read, total := p.Read.Load()>>20, p.Total.Load()>>20
	if total == 0 {
		return fmt.Sprintf("%d MiB read", read)
	}
	return fmt.Sprintf("%d of %d MiB read", read, total)
}
