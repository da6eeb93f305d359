package volume

import (
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
)

// Config configures a node's provisioner.
type Config struct {
	NodeName   string
	Dir        string // base directory of all volumes of this node
	Kubeconfig string // of a member of pki.GroupVolume, see [Ensure]
	Log        *slog.Logger
}

// DefaultConfig returns a configuration with the usual paths.
func DefaultConfig() Config {
	return Config{Dir: "/var/lib/moot/volumes", Log: slog.Default()}
}

// Validate returns all errors in the settings.
func (c *Config) Validate() error {
	var errs []error
	if c.NodeName == "" {
		errs = append(errs, errors.New("node name: not set"))
	}
	for _, path := range []string{c.Dir, c.Kubeconfig} {
		if !filepath.IsAbs(path) {
			errs = append(errs, fmt.Errorf("path %q: must be absolute", path))
		}
	}
	if c.Dir == "/" {
		errs = append(errs, errors.New("volume directory /: choose a separate directory"))
	}
	if c.Log == nil {
		errs = append(errs, errors.New("logger: not set"))
	}
	return errors.Join(errs...)
}
