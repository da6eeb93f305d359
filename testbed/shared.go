package testbed

import (
	"os"
	"path/filepath"
)

// SharedDir is a directory that all nodes of a cluster share. It simulates storage on a separate
// network, so partitions do not affect it.
const SharedDir = "/mnt/shared"

// Shared returns the path on this machine of a file in [SharedDir].
func (c *Cluster) Shared(elem ...string) string { return c.path("shared", filepath.Join(elem...)) }

func mountShared(disk string, b bootConfig) error {
	if err := os.MkdirAll(b.Shared, 0o755); err != nil {
		return err
	}
	return bind(b.Shared, filepath.Join(disk, SharedDir), 0)
}
