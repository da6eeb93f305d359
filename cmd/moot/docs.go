package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/cobra/doc"
	"github.com/spf13/pflag"

	"github.com/mootkube/moot/node/config"
	"github.com/mootkube/moot/node/version"
)

// newDocs returns the hidden command that packages/build uses.
func newDocs() *cobra.Command {
	return &cobra.Command{
		Use:   "docs DIRECTORY",
		Short: "Write the manual pages and an example config.yaml",
		Long: `Write the manual pages and an example config.yaml with all settings into an
existing directory. SOURCE_DATE_EPOCH sets the date in the manual pages.`,
		Args:   cobra.ExactArgs(1),
		Hidden: true,
		RunE: func(cmd *cobra.Command, args []string) error {
			cmd.Root().DisableAutoGenTag = true // the tag contains today's date
			header := doc.GenManHeader{Section: "1", Source: "Moot " + version.Moot, Manual: "Moot"}
			if err := doc.GenManTree(cmd.Root(), &header, args[0]); err != nil {
				return fmt.Errorf("write manual pages: %w", err)
			}
			return os.WriteFile(filepath.Join(args[0], "config.yaml"), []byte(exampleConfig()), 0o644)
		},
	}
}

// exampleValues are shown for settings that have no default.
var exampleValues = map[string]string{
	"node-name":          "node1",
	"node-ip":            "192.0.2.11",
	"pod-security":       "baseline",
	"load-balancer-pool": "[192.0.2.50-192.0.2.60]",
	"join":               "192.0.2.10:7443",
	"token-file":         "/etc/moot/token",
	"tie-breaker":        "leader",
	"witness":            "192.0.2.30",
	"witness-token":      "TOKEN",
	"witness-token-file": "/etc/moot/witness-token",
	"tls-san":            "[api.example.org]",
	"cgroup-root":        "/pods",
	"apiserver-arg":      "[audit-log-path=/var/log/audit.log]",
	"controller-arg":     "[node-cidr-mask-size=25]",
	"scheduler-arg":      "[v=2]",
	"kubelet-arg":        "[max-pods=50]",

	"container-runtime-endpoint": "unix:///run/containerd/containerd.sock",
}

// exampleConfig returns a configuration file in which every setting is a comment.
func exampleConfig() string {
	flags := pflag.NewFlagSet("", pflag.ContinueOnError)
	flags.SortFlags = false
	(&options{Config: config.Default()}).addFlags(flags)
	var b strings.Builder
	b.WriteString(`# Settings of moot up, for ` + defaultConfigFile + `.
# The values are the defaults, or examples where there is none.
# sudo moot check --config FILE finds mistakes.
`)
	flags.VisitAll(func(f *pflag.Flag) {
		if f.Name == "config" || f.Name == "token" { // token-file keeps the secret out of this file
			return
		}
		value, ok := exampleValues[f.Name]
		if !ok {
			value = f.DefValue
		}
		fmt.Fprintf(&b, "\n# %s\n#%s: %s\n", f.Usage, f.Name, value)
	})
	return b.String()
}
