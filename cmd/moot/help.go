package main

import (
	"slices"
	"strings"

	"github.com/spf13/cobra"
)

// helpArgs reduces args to the command and --help if they contain --help, and otherwise returns
// them unchanged. Without this, cobra stops at an earlier mistake, or takes --help as the value of
// a flag: moot up --cgroup-root --help would start a node.
func helpArgs(root *cobra.Command, args []string) []string {
	if len(args) > 0 && strings.HasPrefix(args[0], cobra.ShellCompRequestCmd) {
		return args // shell completion
	}
	cmd, asked := root, false
	for _, arg := range args {
		if arg == "--" || cmd.DisableFlagParsing { // kubectl has its own help
			break
		}
		asked = asked || slices.Contains([]string{"--help", "-help", "-h", "--help=true"}, arg)
		for _, sub := range cmd.Commands() {
			if sub.Name() == arg || sub.HasAlias(arg) {
				cmd = sub
				break
			}
		}
	}
	if !asked || cmd == root {
		return args // the root itself does nothing
	}
	return append(strings.Fields(cmd.CommandPath())[1:], "--help")
}
