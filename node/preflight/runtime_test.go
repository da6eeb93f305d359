package preflight

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/mootkube/moot/node/config"
)

func TestCheckRuntime(t *testing.T) {
	gone := filepath.Join(t.TempDir(), "containerd.sock")
	for name, test := range map[string]struct {
		before, now string
		want        string
	}{
		"it does not run":                 {now: "unix://" + gone, want: "start the container runtime"},
		"as before, it does not run":      {before: gone, now: gone, want: "start the container runtime"},
		"back to the daemon's, unaskable": {before: gone, want: "cannot tell whether pods still run"},
	} {
		t.Run(name, func(t *testing.T) {
			cfg := config.Default()
			cfg.StateDir, cfg.RuntimeEndpoint = t.TempDir(), test.now
			if test.before != "" {
				if err := os.Symlink(test.before, cfg.RuntimeSocket()); err != nil {
					t.Fatal(err)
				}
			}
			if f := checkRuntime(cfg); f.Severity != Fail || !strings.Contains(f.Detail, test.want) {
				t.Errorf("%+v, want an error with %q", f, test.want)
			}
		})
	}
}

// TestRuntimeByAnotherPath uses a socket path that goes through a symlink, such as /var/run.
func TestRuntimeByAnotherPath(t *testing.T) {
	dir := t.TempDir()
	real, link := filepath.Join(dir, "run"), filepath.Join(dir, "var-run")
	if err := errors.Join(os.Mkdir(real, 0o700), os.Symlink(real, link)); err != nil {
		t.Fatal(err)
	}
	cfg := config.Default()
	cfg.RuntimeEndpoint = "unix://" + filepath.Join(link, "crio.sock")
	if got, want := cfg.ExternalRuntime(), filepath.Join(real, "crio.sock"); got != want {
		t.Errorf("the socket is at %s, want %s", got, want)
	}
}
