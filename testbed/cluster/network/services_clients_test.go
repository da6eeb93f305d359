package network

import (
	"bytes"
	"context"
	"fmt"
	"strings"

	"github.com/mootkube/moot/testbed"
	"github.com/mootkube/moot/testbed/caller"
	"github.com/mootkube/moot/testbed/harness"
)

// machinePlace is a machine outside the cluster.
func machinePlace(m *testbed.Machine) harness.Place {
	return harness.Place{Name: "outside", Run: func(ctx context.Context, args ...string) (string, error) {
		var out, errOut bytes.Buffer
		code, err := m.Exec(ctx, testbed.Command{Argv: append([]string{"testbed-web"}, args...), Stdout: &out, Stderr: &errOut})
		if err == nil && code != 0 {
			err = fmt.Errorf("exit status %d: %s", code, bytes.TrimSpace(errOut.Bytes()))
		}
		if err != nil {
			err = fmt.Errorf("%s on %s: %w", strings.Join(args, " "), m.Name, err)
		}
		return out.String(), err
	}}
}

// total sums the counts of several reports.
func total(reports []caller.Report, of func(caller.Report) map[string]int) map[string]int {
	sum := map[string]int{}
	for _, r := range reports {
		for k, n := range of(r) {
			sum[k] += n
		}
	}
	return sum
}

func podsOf(r caller.Report) map[string]int { return r.Pods }

func clientsOf(r caller.Report) map[string]int { return r.Clients }
