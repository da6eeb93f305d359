package moot_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// TestBuildProgress runs packages/go-build with a go command that compiles 300 packages,
// or 3, or fails.
func TestBuildProgress(t *testing.T) {
	fake := filepath.Join(t.TempDir(), "go")
	err := os.WriteFile(fake, []byte(`#!/bin/sh
case "$*" in
"list -deps -f {{if .Stale}}{{.ImportPath}}{{end}} -tags x ./cmd/moot") seq $((PACKAGES - 50)) ;;
"build -v -o bin/moot -tags x ./cmd/moot")
	echo "go: downloading a v1"
	seq $((PACKAGES - 1))
	echo example.com/cmd/moot
	if [ "$FAIL" ]; then echo "a.go:1:2: wrong" && exit 3; fi ;;
*) echo "not expected: $*" && exit 4 ;;
esac
`), 0o755)
	if err != nil {
		t.Fatal(err)
	}
	for _, test := range []struct {
		env  []string
		want []string
		exit int
	}{
		{[]string{"PACKAGES=3"}, []string{"go: downloading a v1"}, 0},
		{[]string{"PACKAGES=300"}, []string{
			"go: downloading a v1", "50 of 300", "60 of 300", "90 of 300", "120 of 300", "150 of 300",
			"180 of 300", "210 of 300", "240 of 300", "270 of 300", "linking 300",
		}, 0},
		{[]string{"PACKAGES=3", "FAIL=yes"}, []string{"go: downloading a v1", "a.go:1:2: wrong"}, 3},
	} {
		cmd := exec.CommandContext(t.Context(), "packages/go-build", "bin/moot", "-tags", "x", "./cmd/moot")
		cmd.Env = append(os.Environ(), append(test.env, "GO="+fake)...)
		out, _ := cmd.CombinedOutput()
		if got := cmd.ProcessState.ExitCode(); got != test.exit {
			t.Errorf("%v: exit status %d, want %d", test.env, got, test.exit)
		}
		var got []string
		for line := range strings.Lines(string(out)) {
			line = strings.TrimPrefix(strings.TrimSpace(line), "building moot: ")
			line, _, _ = strings.Cut(line, " packages")
			got = append(got, line)
		}
		if !slices.Equal(got, test.want) {
			t.Errorf("%v: printed\n%s\nwant %q", test.env, out, test.want)
		}
	}
}
