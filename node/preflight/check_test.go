package preflight

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/mootkube/moot/node/config"
)

func TestCheckRegistries(t *testing.T) {
	const mirror = "server = \"https://registry.example.com\"\n\n[host.\"https://mirror.example.com\"]\n  capabilities = [\"pull\"]\n"
	for name, test := range map[string]struct {
		text string
		want Severity
	}{
		"good":              {mirror, OK},
		"Windows line ends": {strings.ReplaceAll(mirror, "\n", "\r\n"), OK},
		"byte order mark":   {"\ufeff" + mirror, Warn},
		"no TOML":           {"server: x\n", Warn},
	} {
		cfg := config.Config{RegistryDir: t.TempDir()}
		path := filepath.Join(cfg.RegistryDir, "registry.example.com", "hosts.toml")
		if err := os.Mkdir(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(test.text), 0o600); err != nil {
			t.Fatal(err)
		}
		if f := checkRegistries(cfg); f.Severity != test.want || f.Severity == Warn && !strings.Contains(f.Detail, path) {
			t.Errorf("%s: %v", name, f)
		}
	}
}

func TestKernelVersion(t *testing.T) {
	tests := []struct {
		release      string
		major, minor int
		ok           bool
	}{
		{"6.1.0-18-amd64", 6, 1, true},
		{"5.10-rc3+", 5, 10, true},
		{"6", 0, 0, false},
		{"six.one", 0, 0, false},
	}
	for _, test := range tests {
		major, minor, ok := kernelVersion(test.release)
		if ok != test.ok || ok && (major != test.major || minor != test.minor) {
			t.Errorf("%q: %d.%d %v, want %d.%d %v", test.release, major, minor, ok, test.major, test.minor, test.ok)
		}
	}
}
