// Package runtime tests that nodes share images, and work with an external containerd.
package runtime

import (
	"testing"

	"github.com/mootkube/moot/testbed/cluster"
	"github.com/mootkube/moot/testbed/harness"
)

func TestMain(m *testing.M) { cluster.Main(m) }

func TestImages(t *testing.T) {
	cluster.Full(t, harness.Options{Nodes: 3}, Images)
}

func TestRuntime(t *testing.T) {
	cluster.Full(t, harness.Options{Nodes: 3}, Runtime)
}
