package main

import (
	"encoding/json"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/mootkube/moot/node/config"
	"github.com/mootkube/moot/node/preflight"
)

func newCheck() *cobra.Command {
	opts := options{Config: config.Default()}
	var output string
	cmd := &cobra.Command{
		Use:   "check",
		Short: "Check the settings and this machine before a node starts",
		Long: `Check the settings of moot up: its flags, ` + defaultConfigFile + ` and the files
that they name. Then check the kernel, tools, ports, memory and disk.
Nothing is changed. The exit status is 1 if a node could not start.`,
		Example: `  sudo moot check
  sudo moot check --config new.yaml           # before it replaces ` + defaultConfigFile + `
  sudo moot check --kubelet-arg max-pods=50 -o json`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := checkOutput(output); err != nil {
				return err
			}
			_, err := opts.settle(cmd.Context(), cmd.Flags())
			findings := append(settingFindings(err), preflight.Check(opts.Config)...)
			if output == "json" {
				if err := printJSON(findings); err != nil {
					return err
				}
			} else {
				for _, f := range printable(findings) {
					fmt.Printf("%-5s %-15s %s\n", f.Severity, f.Name, f.Detail)
					if f.Hint != "" {
						fmt.Printf("      %-15s → %s\n", "", f.Hint)
					}
				}
			}
			if preflight.Failed(findings) != nil {
				return exitError(1)
			}
			return nil
		},
	}
	opts.addFlags(cmd.Flags())
	addOutputFlag(cmd.Flags(), &output)
	return cmd
}

// settingFindings returns one finding for each error in the settings.
func settingFindings(err error) []preflight.Finding {
	if err == nil {
		return []preflight.Finding{{Name: "settings", Severity: preflight.OK, Detail: "can be used"}}
	}
	var all []preflight.Finding
	for line := range strings.SplitSeq(err.Error(), "\n") {
		all = append(all, preflight.Finding{Name: "settings", Severity: preflight.Fail, Detail: line})
	}
	return all
}

func printJSON(v any) error {
	data, err := json.MarshalIndent(v, "", "  ")
	if err != nil {
		return fmt.Errorf("encode answer: %w", err)
	}
	fmt.Println(escapeJSON(data))
	return nil
}
