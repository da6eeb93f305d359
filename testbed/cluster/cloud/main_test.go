// Package cloud tests that a cloud controller manager and a machine provider work.
package cloud

import (
	"testing"

	"github.com/mootkube/moot/testbed/cluster"
	"github.com/mootkube/moot/testbed/harness"
)

func TestMain(m *testing.M) { cluster.Main(m) }

func TestCloud(t *testing.T) {
	cluster.Full(t, harness.Options{Nodes: 3, Daemon: []string{"--cloud-provider=external"}}, Cloud)
}

func TestMachines(t *testing.T) {
	cluster.Full(t, harness.Options{Nodes: 4}, Machines)
}
