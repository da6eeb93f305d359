package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/mootkube/moot/node"
)

func TestUnitOf(t *testing.T) {
	for cgroups, want := range map[string]string{
		"0::/system.slice/moot.service\n":                                           "moot.service",
		"12:cpu:/x.service\n1:name=systemd:/system.slice/k8s.service\n0::/\n":       "k8s.service",
		"0::/user.slice/user-0.slice/session-1.scope\n":                             "",
		"12:memory:/system.slice/other.service\n1:name=systemd:/init.scope\n0::/\n": "",
		"": "",
	} {
		if got := unitOf(cgroups); got != want {
			t.Errorf("%q: %q, want %q", cgroups, got, want)
		}
	}
}

// TestUnitFileNamesExitStatus keeps the unit file and the exit status in step.
func TestUnitFileNamesExitStatus(t *testing.T) {
	unit, err := os.ReadFile("../../node/moot.service")
	if err != nil {
		t.Fatal(err)
	}
	if !strings.Contains(string(unit), fmt.Sprintf("\nRestartPreventExitStatus=%d\n", exitNotMember)) {
		t.Errorf("systemd restarts a daemon that exits with status %d", exitNotMember)
	}
}

// An older unit file restarts the daemon on any exit status, unless systemd is asked to stop the
// service.
func TestStaysStoppedWithOlderUnitFile(t *testing.T) {
	dir := t.TempDir()
	asked := filepath.Join(dir, "asked")
	script := "#!/bin/sh\necho \"$@\" >" + asked + "\n"
	if err := os.WriteFile(filepath.Join(dir, "systemctl"), []byte(script), 0o700); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	if err := stayStopped(t.Context(), node.ErrLeft, "moot.service"); !errors.Is(err, exitError(exitNotMember)) {
		t.Errorf("exited with %v", err)
	}
	if got, err := os.ReadFile(asked); err != nil || string(got) != "stop --no-block moot.service\n" {
		t.Errorf("systemctl was called with %q, %v", got, err)
	}
}
