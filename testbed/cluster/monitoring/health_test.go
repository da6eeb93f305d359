// Package monitoring tests that a node's problems reach the status, the log, its Node and Prometheus.
package monitoring

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/mootkube/moot/testbed/cluster"
	"github.com/mootkube/moot/testbed/harness"
)

func TestMain(m *testing.M) { cluster.Main(m) }

// says waits until a command's output on a node has all the texts, whatever its exit status.
func says(b *harness.Bed, node, command string, texts ...string) harness.Step {
	return func(ctx context.Context) error {
		return b.Eventually(ctx, command+" on "+node, func(ctx context.Context) error {
			out, err := b.On(ctx, node, nil, "sh", "-c", command+`; echo "exit $?"`)
			for _, text := range texts {
				if !strings.Contains(out, text) {
					return errors.Join(err, fmt.Errorf("no %q in:\n%s", text, out))
				}
			}
			return nil
		})
	}
}

const metrics = "kubectl get --raw /metrics | grep ^moot_"

func TestHealthyCluster(t *testing.T) {
	cluster.Quick(t, 2, func(ctx context.Context, b *harness.Bed) error {
		for _, node := range b.Nodes {
			err := harness.InTurn(ctx,
				says(b, node, "moot status --check", "healthy: "+node, "side     primary", "exit 0"),
				says(b, node, "kubectl wait --for=condition=MootHealthy node/"+node, "exit 0"),
				says(b, node, metrics, fmt.Sprintf(`moot_members{state="alive"} %d`, len(b.Nodes)), "moot_side_primary 1", "moot_write_duration_seconds_count"))
			status, statusErr := b.On(ctx, node, nil, "moot", "status")
			if err := errors.Join(err, statusErr); err != nil {
				return err
			}
			b.Printf("%s", status)
			if limit := 14 + len(b.Nodes); strings.Count(status, "\n") >= limit {
				t.Errorf("the status of %s has more than %d lines", node, limit)
			}
		}
		return nil
	})
}

// This is not a quick test, because upstream logs timeouts as errors on a busy machine.
func TestHealthyStartLogsNoError(t *testing.T) {
	cluster.Full(t, harness.Options{Nodes: 3}, func(ctx context.Context, b *harness.Bed) error {
		for _, node := range b.Nodes {
			var log strings.Builder
			if err := errors.Join(says(b, node, "moot status --check", "exit 0")(ctx), b.Logs(ctx, node, &log, false)); err != nil {
				return err
			}
			for line := range strings.Lines(log.String()) {
				if strings.Contains(line, "level=ERROR") {
					t.Errorf("%s logged: %s", node, line)
				}
			}
		}
		return nil
	})
}

func TestDeadMemberIsReported(t *testing.T) {
	cluster.Quick(t, 3, func(ctx context.Context, b *harness.Bed) error {
		return harness.InTurn(ctx,
			func(ctx context.Context) error { return b.Crash(ctx, "n3") },
			says(b, "n1", "moot status --check", "warning: ", "n3 does not answer (MemberDead", "moot remove", "exit 1"),
			says(b, "n1", "moot status", "exit 0"),
			says(b, "n2", metrics, `moot_condition{code="MemberDead",severity="warning"} 1`),
			func(ctx context.Context) error { return b.Start(ctx, "n3") },
			says(b, "n1", "moot status --check", "healthy: ", "exit 0"),
			b.WaitConverged)
	})
}

func TestFailingDiskIsReported(t *testing.T) {
	cluster.Full(t, harness.Options{Nodes: 3, Disk: 1 << 30}, func(ctx context.Context, b *harness.Bed) error {
		reason := `kubectl get node n3 -o 'jsonpath={.status.conditions[?(@.type=="MootHealthy")].reason}'`
		return harness.InTurn(ctx,
			func(ctx context.Context) error { return b.Fill(ctx, "n3") },
			says(b, "n3", "moot status --check", "critical: ", "DiskFull", "exit 1"),
			says(b, "n1", reason, "DiskFull"),
			b.Repair,
			says(b, "n1", reason, "Healthy"),
			func(ctx context.Context) error { return b.StallDisk(ctx, "n3") },
			says(b, "n1", reason, "DiskStalled"),
			b.Repair,
			says(b, "n1", reason, "Healthy"))
	})
}
