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
	"github.com/mootkube/moot/node/control"
	"github.com/mootkube/moot/node/pki/rotation"
)

func newKeys() *cobra.Command {
	cmd := &cobra.Command{
		Use:     "keys",
		Short:   "Rotate the cluster's keys",
		Example: "  sudo moot keys rotate\n  sudo moot keys status",
	}
	cmd.AddCommand(newKeysRotate(), newKeysStatus())
	return cmd
}

func newKeysRotate() *cobra.Command {
	opts := options{Config: config.Default()}
	var wait, all bool
	var grace time.Duration
	cmd := &cobra.Command{
		Use:   "rotate",
		Short: "Replace the members' keys, or with --all every key, while pods keep running",
		Long: `Replace the members' CA and certificates, the gossip key and the WireGuard keys.
Join tokens stop working. Kubeconfigs and service account tokens stay valid.

--all also replaces the Kubernetes CAs and the service account key. Use it after
a machine, a backup or a kubeconfig was lost. Each daemon restarts three times,
one at a time, while the others serve; pods keep running and get new tokens. Each
node's kubeconfig is renewed. Copies of it, and all other certificates and tokens
that were issued before, stop working.

All members first accept the new keys, then use them, then drop the old ones. A member
that is down blocks the rotation until it is back or removed. Every member gets the
new keys, so remove a lost machine first (moot remove).`,
		Example: `  sudo moot keys rotate
  sudo moot remove stolen && sudo moot keys rotate --all
  sudo moot keys rotate --all --grace 24h --wait=false   # a day to hand out new kubeconfigs
  sudo moot keys status`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := opts.load(cmd.Flags()); err != nil {
				return err
			}
			start := opts.client().RotateKeys
			if all {
				start = func(ctx context.Context) (rotation.Status, error) { return opts.client().RotateAllKeys(ctx, grace) }
			} else if cmd.Flags().Changed("grace") {
				return errors.New("--grace needs --all")
			}
			s, err := start(cmd.Context())
			if err != nil {
				return err
			}
			if !wait {
				printRotation(s)
				return nil
			}
			return waitForRotation(cmd.Context(), opts.client(), s)
		},
	}
	opts.addSomeFlags(cmd.Flags(), "state-dir")
	cmd.Flags().BoolVar(&wait, "wait", true, "wait for the rotation to finish; with false it continues in the background")
	cmd.Flags().BoolVar(&all, "all", false, "also replace the Kubernetes CAs and the service account key")
	cmd.Flags().DurationVar(&grace, "grace", rotation.DefaultGrace, "with --all: how long old kubeconfigs and tokens still work after all nodes use the new keys")
	return cmd
}

const (
	repeatProgress = 10 * time.Second // while nothing changes
	restartWithin  = 5 * time.Minute  // the daemon restarts during a full rotation
)

// waitForRotation prints the rotation's progress until it ends.
func waitForRotation(ctx context.Context, client control.Client, began rotation.Status) error {
	line, last := rotationLine(began), ""
	lastPrinted, answered := time.Now(), time.Now()
	tick := time.NewTicker(250 * time.Millisecond)
	defer tick.Stop()
	for latest := began; ; {
		if line != last || time.Since(lastPrinted) >= repeatProgress {
			fmt.Fprintln(os.Stderr, printable(line))
			last, lastPrinted = line, time.Now()
		}
		if latest.ID != began.ID || latest.Stage == rotation.StageDone {
			fmt.Println("rotated; earlier join tokens no longer work")
			printAffected(latest)
			return nil
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("stopped waiting; the rotation continues, see moot keys status: %w", context.Cause(ctx))
		case <-tick.C:
		}
		s, err := client.Rotation(ctx)
		switch {
		case err != nil && (!began.All || time.Since(answered) > restartWithin):
			return fmt.Errorf("stopped waiting; the rotation continues, see moot keys status: %w", err)
		case err != nil:
			line = "waiting for this node's daemon to restart"
		case began.All && s.ID != began.ID:
			return errors.New("another rotation replaced this one; see moot keys status")
		default:
			line, answered, latest = rotationLine(s), time.Now(), s
		}
	}
}

// printAffected prints what the administrator must do after a full rotation.
func printAffected(s rotation.Status) {
	if !s.All {
		return
	}
	when := ", once stage 2 is complete"
	if !s.GraceEnds.IsZero() {
		when = ""
	}
	fmt.Printf("Moot renews each node's kubeconfig and the tokens of pods. Left for you%s:\n", when)
	for _, line := range append([]string{
		"copy the kubeconfig again wherever a copy is used, such as ~/.kube/config",
		"issue users' certificates and the tokens of `kubectl create token` again",
		"make a new backup when the rotation has ended: earlier ones hold the old keys",
	}, s.Affected...) {
		fmt.Println("  -", printable(line))
	}
}

func newKeysStatus() *cobra.Command {
	opts := options{Config: config.Default()}
	var output string
	cmd := &cobra.Command{
		Use:     "status",
		Short:   "Show the progress of the last rotation",
		Example: "  sudo moot keys status\n  sudo moot keys status -o json",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := opts.load(cmd.Flags()); err != nil {
				return err
			}
			if err := checkOutput(output); err != nil {
				return err
			}
			s, err := opts.client().Rotation(cmd.Context())
			if err != nil {
				return err
			}
			if output == "json" {
				return printJSON(s)
			}
			printRotation(s)
			return nil
		},
	}
	opts.addSomeFlags(cmd.Flags(), "state-dir")
	addOutputFlag(cmd.Flags(), &output)
	return cmd
}

func printRotation(s rotation.Status) {
	s = printable(s)
	if s.ID == "" {
		fmt.Println("no rotation yet")
		return
	}
	fmt.Printf("%s; started %s by %s\n", rotationLine(s), s.Started.Local().Format(time.DateTime), s.By)
	printAffected(s)
}

func rotationLine(s rotation.Status) string {
	line := map[rotation.Stage]string{
		rotation.StageTrust: "stage 1 of 3: members start to accept the new keys",
		rotation.StageIssue: "stage 2 of 3: members change to the new keys",
		rotation.StageDrop:  "stage 3 of 3: members drop the old keys",
		rotation.StageDone:  "all members use the new keys alone",
	}[s.Stage]
	switch {
	case s.InTurn() && len(s.Waiting) > 1:
		line += ", waiting for " + s.Waiting[0] + ", then " + strings.Join(s.Waiting[1:], ", ")
	case len(s.Waiting) > 0:
		line += ", waiting for " + strings.Join(s.Waiting, ", ")
	case s.Problem != "":
		line += "; blocked, retrying: " + s.Problem
	case s.Stage == rotation.StageIssue && !s.GraceEnds.IsZero():
		line = "stage 2 of 3 is complete: clients have until " + s.GraceEnds.Local().Format(time.DateTime) + " to change to the new keys"
	}
	return line
}
