// Package e2e has the end-to-end tests for a single node. They use the built binaries from outside:
// the harness starts a cluster that all tests share, and the tests run kubectl on the node. Tests
// that stop the daemon or the node run first, one by one. The others run in parallel, each in a
// separate namespace. Tests wait for conditions and never sleep.
//
// The cluster is always taken down when the suite ends. Anything that it leaves on the machine
// fails the suite.
package e2e

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mootkube/moot/testbed"
	"github.com/mootkube/moot/testbed/harness"
)

// Images of the web app that differ only in their tags.
const (
	image  = "moot.example/web:v1"
	image2 = "moot.example/web:v2"
)

const node = "n1"

func TestMain(m *testing.M) {
	testbed.Reexec()
	code, err := suite(m)
	if err != nil {
		fmt.Fprintln(os.Stderr, "e2e:", err)
		code = 1
	}
	os.Exit(code)
}

func suite(m *testing.M) (code int, err error) {
	if _, err := os.Stat(binary("moot")); err != nil {
		return 1, fmt.Errorf("%w: run make build first", err)
	}
	o := harness.Options{Bin: binary(""), Nodes: 1, Out: os.Stdout, Progress: os.Stdout, Patience: 3 * time.Minute, Logs: binary("logs/e2e")}
	err = harness.Run(context.Background(), o, func(ctx context.Context, b *harness.Bed) error {
		dir := filepath.Dir(b.Dir)
		if err := errors.Join(loadImages(ctx, dir), os.Setenv("MOOT_E2E_DIR", dir)); err != nil {
			return err
		}
		if code = m.Run(); code != 0 {
			return fmt.Errorf("tests failed; the daemon's log is in %s", o.Logs)
		}
		return nil
	})
	return code, err
}

func loadImages(ctx context.Context, dir string) error {
	web := binary("testbed-web")
	cmd := exec.CommandContext(ctx, "go", "build", "-trimpath", "-o", web, "github.com/mootkube/moot/testbed/web")
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("build the web app: %w: %s", err, out)
	}
	for _, name := range []string{image, image2} {
		tar := filepath.Join(dir, "web.tar")
		for _, args := range [][]string{
			{"image", "build", "--name", name, "--path", "/web", "--link", "bin/tar", web, tar},
			{"image", "load", tar},
		} {
			if out, err := bed(ctx, dir, "", args...); err != nil {
				return fmt.Errorf("%w\n%s", err, out)
			}
		}
	}
	return nil
}

func binary(name string) string {
	wd, err := os.Getwd()
	if err != nil {
		return name
	}
	return filepath.Join(wd, "..", "..", "bin", name)
}

// bed runs bin/testbed on a cluster and returns what it prints.
func bed(ctx context.Context, dir, stdin string, args ...string) (string, error) {
	cmd := exec.CommandContext(ctx, binary("testbed"), append([]string{"--dir", filepath.Join(dir, "bed")}, args...)...)
	cmd.Stdin = strings.NewReader(stdin)
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	cmd.Cancel = func() error { return cmd.Process.Signal(unix.SIGTERM) }
	cmd.WaitDelay = 20 * time.Second
	if err := cmd.Run(); err != nil {
		return out.String(), fmt.Errorf("testbed %s: %w", strings.Join(args, " "), err)
	}
	return out.String(), nil
}
