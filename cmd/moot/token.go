package main

import (
	"fmt"
	"os"
	"strconv"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"github.com/mootkube/moot/node/config"
	"github.com/mootkube/moot/node/control"
	"github.com/mootkube/moot/node/join"
)

func newToken() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "token",
		Short: "Create, list and revoke join tokens",
		Long: `A token lets a machine join the cluster. It authenticates the cluster to the
machine and the machine to the cluster. Any member can create a token, and any
member accepts it. Anyone who has it can become a member, and members hold all of
the cluster's keys, so treat it like a password.`,
		Example: `  sudo moot token create
  sudo moot token list
  sudo moot token revoke 0a1b2c3d4e`,
	}
	cmd.AddCommand(newTokenCreate(), newTokenList(), newTokenRevoke())
	return cmd
}

func newTokenCreate() *cobra.Command {
	opts := options{Config: config.Default()}
	var want control.NewToken
	var output string
	cmd := &cobra.Command{
		Use:   "create",
		Short: "Create a token and print it",
		Long: `Create a token. The token goes to standard output, and the join command to standard
error. The token is shown only once.

--uses limits how many machines can join with it, across all members. A machine that
retries, for example after a crash, counts once. A machine that leaves still counts.
During a partition each side counts separately.`,
		Example: `  sudo moot token create
  sudo moot token create --ttl 1h --description "the new box in the cellar"
  sudo moot token create --uses 1                # for one machine
  sudo moot token create --ttl 0                 # never expires
  sudo moot token create > token                 # for moot up --token-file`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := opts.load(cmd.Flags()); err != nil {
				return err
			}
			if err := checkOutput(output); err != nil {
				return err
			}
			made, err := opts.client().CreateToken(cmd.Context(), want)
			if err != nil {
				return err
			}
			if output == "json" {
				return printJSON(made)
			}
			fmt.Println(made.Token)
			fmt.Fprintf(os.Stderr, "\n%s, and is shown only once. On the new machine, run:\n\n  echo %s | sudo moot up --join %s --token-file -\n",
				validity(made.TokenInfo), made.Token, made.Address)
			return nil
		},
	}
	opts.addSomeFlags(cmd.Flags(), "state-dir")
	cmd.Flags().DurationVar(&want.TTL, "ttl", join.DefaultTTL, "how long the token is valid, such as 30m or 72h; 0 means no expiry")
	cmd.Flags().IntVar(&want.Uses, "uses", 0, "how many machines can join with the token; 0 means unlimited")
	cmd.Flags().StringVar(&want.Description, "description", "", "what the token is for, shown by moot token list")
	addOutputFlag(cmd.Flags(), &output)
	return cmd
}

// validity describes how long and for how many machines a new token is valid.
func validity(t join.TokenInfo) string {
	text := "It never expires"
	if !t.Expires.IsZero() {
		text = "It is valid until " + t.Expires.Local().Format(time.DateTime)
	}
	switch t.MaxUses {
	case 0:
		return text
	case 1:
		return text + ", for one machine"
	default:
		return fmt.Sprintf("%s, for %d machines", text, t.MaxUses)
	}
}

func newTokenList() *cobra.Command {
	opts := options{Config: config.Default()}
	var output string
	cmd := &cobra.Command{
		Use:     "list",
		Aliases: []string{"ls"},
		Short:   "List the tokens, without their secrets",
		Example: "  sudo moot token list\n  sudo moot token list -o json",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := opts.load(cmd.Flags()); err != nil {
				return err
			}
			if err := checkOutput(output); err != nil {
				return err
			}
			list, err := opts.client().Tokens(cmd.Context())
			if err != nil {
				return err
			}
			if output == "json" {
				return printJSON(list)
			}
			w := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
			fmt.Fprintln(w, "ID\tCREATED\tEXPIRES\tUSES\tDESCRIPTION")
			for _, t := range printable(list) {
				fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\n", t.ID, t.Created.Local().Format(time.DateTime), expiry(t, time.Now()), uses(t.TokenInfo), t.Description)
			}
			return w.Flush()
		},
	}
	opts.addSomeFlags(cmd.Flags(), "state-dir")
	addOutputFlag(cmd.Flags(), &output)
	return cmd
}

func expiry(t control.ListedToken, now time.Time) string {
	switch {
	case t.Rotated:
		return "keys were rotated"
	case t.Expires.IsZero():
		return "never"
	case t.Expired(now):
		return "expired"
	default:
		return "in " + t.Expires.Sub(now).Round(time.Second).String()
	}
}

func uses(t join.TokenInfo) string {
	if t.MaxUses == 0 {
		return strconv.Itoa(t.Uses)
	}
	return fmt.Sprintf("%d of %d", t.Uses, t.MaxUses)
}

func newTokenRevoke() *cobra.Command {
	opts := options{Config: config.Default()}
	cmd := &cobra.Command{
		Use:   "revoke ID...",
		Short: "Revoke tokens",
		Long: `Revoke tokens. You can pass a whole token instead of its ID. Machines that joined
with it stay members; use moot remove to remove one.`,
		Example: "  sudo moot token revoke 0a1b2c3d4e",
		Args:    cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, ids []string) error {
			if err := opts.load(cmd.Flags()); err != nil {
				return err
			}
			for _, id := range ids {
				if token, err := join.ParseToken(id); err == nil {
					id = token.ID
				}
				if err := opts.client().RevokeToken(cmd.Context(), id); err != nil {
					return err
				}
				fmt.Printf("revoked %s\n", id)
			}
			return nil
		},
	}
	opts.addSomeFlags(cmd.Flags(), "state-dir")
	return cmd
}
