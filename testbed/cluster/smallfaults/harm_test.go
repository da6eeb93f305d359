// Package smallfaults runs a sample of the harm matrix on Moot alone. It checks outcomes and no times, so
// the load of the machine does not matter. "make harm" runs all cells, and compares with upstream.
package smallfaults

import (
	"testing"

	"github.com/mootkube/moot/testbed/cluster"
	"github.com/mootkube/moot/testbed/harm"
	"github.com/mootkube/moot/testbed/harness"
)

func TestMain(m *testing.M) { cluster.Main(m) }

func TestSmallFaultsDoNoHarm(t *testing.T) {
	// Only the last cell restarts pods, so all share one deployment.
	cells, err := harm.Choose("cut-empty-20", "stall-follower-25", "cut-follower-20")
	if err != nil {
		t.Fatal(err)
	}
	moot := harm.Moot(harness.Options{Bin: cluster.Flags.Bin, Out: t.Output(), Progress: t.Output()})
	err = harm.Run(t.Context(), moot, cells, func(c harm.Cell, r harm.Result) error {
		for _, violation := range c.Violations(r) {
			t.Errorf("%s: %s", c.Name, violation)
		}
		return nil
	})
	if err != nil {
		t.Error(err)
	}
}
