package testbed

import (
	"fmt"
	"path/filepath"
)

// Install switches a node to another version's binaries, like a package upgrade. The version is a
// subdirectory of [Config.Bin], or empty for Bin itself. Running processes are not affected. New
// commands and the next start of the daemon use the new binaries.
func (c *Cluster) Install(node, version string) error {
	if version != "" && !filepath.IsLocal(version) {
		return fmt.Errorf("install on %s: %q is not below the directory of the binaries", node, version)
	}
	return c.withNode(node, func(s *state, n *nodeState) error {
		n.Version = version
		return c.save(s)
	})
}
