package main

import (
	"bytes"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
)

// harmless returns the root command with every action replaced by an error.
func harmless(t *testing.T) *cobra.Command {
	t.Helper()
	root := newRoot()
	var disarm func(*cobra.Command)
	disarm = func(c *cobra.Command) {
		if c.Runnable() {
			c.Run, c.RunE = nil, func(c *cobra.Command, args []string) error {
				t.Errorf("%s runs with %q", c.CommandPath(), args)
				return nil
			}
		}
		for _, sub := range c.Commands() {
			disarm(sub)
		}
	}
	disarm(root)
	return root
}

func TestHelpStartsNothing(t *testing.T) {
	lines := []string{
		"--help up", "up --help", "up -h", "up -help", "up --help extra", "up extra --help", "up --node-ip bad --help",
		"up -h --data-dir x", "up --no-such-flag --help", "--no-such-flag up --help", "up --cgroup-root --help",
		"up --token -h", "up --port x -h", "up --help --", "token create --ttl soon --help", "token ls --help",
	}
	for _, c := range newRoot().Commands() {
		if !c.DisableFlagParsing { // kubectl has its own help
			lines = append(lines, c.Name()+" --no-such-flag -h a b c", c.Name()+" --data-dir --help")
		}
	}
	for _, line := range lines {
		root := harmless(t)
		var out bytes.Buffer
		root.SetOut(&out)
		args := strings.Fields(line)
		root.SetArgs(helpArgs(root, args))
		if err := root.ExecuteContext(t.Context()); err != nil {
			t.Errorf("%s: %v", line, err)
		}
		name := args[slices.IndexFunc(args, func(a string) bool { return !strings.HasPrefix(a, "-") })]
		if !strings.Contains(out.String(), "Usage:\n  moot "+name) {
			t.Errorf("%s: got %q, want help", line, out.String())
		}
	}
	for _, line := range []string{"up", "status -o json", "kubectl get --help", "restore -- --help", "__complete up --help x"} {
		if args := strings.Fields(line); !slices.Equal(helpArgs(newRoot(), args), args) {
			t.Errorf("%s: helpArgs changed the arguments", line)
		}
	}
}
