package main

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"slices"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"github.com/mootkube/moot/node/config"
	"github.com/mootkube/moot/node/control"
)

func newConflicts() *cobra.Command {
	opts := options{Config: config.Default()}
	var output string
	var all, secrets bool
	cmd := &cobra.Command{
		Use:   "conflicts",
		Short: "List the changes that were lost in merge conflicts",
		Long: `List the fields and objects that were lost when changes from both sides of a
partition were merged, oldest first. The newer write of a field wins, the older of
two objects with the same name wins, and a deleted object stays deleted.

Values that controllers rewrite by themselves, such as statuses and the endpoints
of Services, are listed only with --all. -o json lists all conflicts with their
complete values. Values of Secrets are shown only with --show-secrets.`,
		Example: `  sudo moot conflicts
  sudo moot conflicts -o json | jq '.[] | {key, path, lost, kept}'`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := opts.load(cmd.Flags()); err != nil {
				return err
			}
			if err := checkOutput(output); err != nil {
				return err
			}
			list, err := opts.client().Conflicts(cmd.Context(), secrets)
			if err != nil {
				return err
			}
			if output == "json" {
				return printJSON(list)
			}
			return printConflicts(os.Stdout, printable(list), all)
		},
	}
	cmd.Flags().BoolVar(&all, "all", false, "also list values that controllers rewrite by themselves")
	cmd.Flags().BoolVar(&secrets, "show-secrets", false, "show the values of Secrets")
	opts.addSomeFlags(cmd.Flags(), "state-dir")
	addOutputFlag(cmd.Flags(), &output)
	return cmd
}

// printConflicts writes a table of conflicts and the number of omitted ones.
func printConflicts(out io.Writer, list []control.Conflict, all bool) error {
	shown := slices.DeleteFunc(slices.Clone(list), func(c control.Conflict) bool { return c.Observed && !all })
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	if len(shown) > 0 {
		fmt.Fprintln(w, "WRITTEN\tOBJECT\tFIELD\tRULE\tLOST\tKEPT")
	} else {
		fmt.Fprintln(w, "no conflicts")
	}
	for _, c := range shown {
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\n", c.LostAt.Local().Format(time.DateTime), c.Key, orDash(c.Path), c.Rule, shorten(c.Lost), shorten(c.Kept))
	}
	if err := w.Flush(); err != nil {
		return err
	}
	if left := len(list) - len(shown); left > 0 {
		fmt.Fprintf(out, "and %d that controllers have rewritten since (--all lists them)\n", left)
	}
	return nil
}

func orDash(s string) string {
	if s == "" {
		return "-"
	}
	return s
}

// shorten truncates a value to fit a table column.
func shorten(value json.RawMessage) string {
	const fits = 40
	switch text := []rune(string(value)); {
	case len(text) == 0:
		return "(removed)"
	case len(text) > fits:
		return string(text[:fits-1]) + "…"
	default:
		return string(text)
	}
}
