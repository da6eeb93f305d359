package monitoring

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/mootkube/moot/testbed/cluster"
	"github.com/mootkube/moot/testbed/harness"
	"github.com/mootkube/moot/testbed/loopback"
)

const shipped = "packages/monitoring/"

// TestAlertRules covers the rules that no fault triggers within minutes.
func TestAlertRules(t *testing.T) {
	if !cluster.Flags.Full {
		t.Skip("runs only with -full")
	}
	if out, err := exec.CommandContext(t.Context(), program("promtool"), "test", "rules", "testbed/cluster/monitoring/alerts_test.yaml").CombinedOutput(); err != nil {
		t.Errorf("%v; make bin/prometheus fetches promtool\n%s", err, out)
	}
}

func program(name string) string { return filepath.Join(cluster.Flags.Bin, name) }

// TestPrometheus follows docs/monitoring.md, and cuts off a node.
func TestPrometheus(t *testing.T) {
	cluster.Full(t, harness.Options{Nodes: 3}, func(ctx context.Context, b *harness.Bed) error {
		p, err := startPrometheus(t, b)
		if err != nil {
			return err
		}
		return harness.InTurn(ctx,
			p.finds(`count(moot_build_info) == 3`),
			p.finds(`absent(ALERTS)`),
			func(ctx context.Context) error { return b.Isolate(ctx, "n3") },
			p.finds(`ALERTS{alertname="MootPartitioned", alertstate="firing"}`),
			p.finds(`ALERTS{alertname="MootCritical", alertstate="firing", code="NotPrimary"}`),
			p.finds(`ALERTS{alertname="MootWarning", code="MemberDead"}`),
			p.fillsAllPanels,
			b.Heal, b.WaitConverged,
			p.finds(`absent(ALERTS{alertname=~"MootPartitioned|MootCritical|MootWarning"})`))
	})
}

type prometheus struct {
	*harness.Bed
	address string
}

// startPrometheus runs Prometheus on this machine's loopback interface until the test ends.
func startPrometheus(t *testing.T, b *harness.Bed) (prometheus, error) {
	ctx, dir, p := t.Context(), t.TempDir(), prometheus{b, loopback.Addr(t).String()}
	token, err := b.On(ctx, "n1", nil, "sh", "-ec", `{
		kubectl create serviceaccount prometheus
		kubectl create clusterrole metrics --verb=get --non-resource-url=/metrics
		kubectl create clusterrolebinding metrics --clusterrole=metrics --serviceaccount=default:prometheus
		} >&2; kubectl create token prometheus --duration=8760h`)
	if err != nil {
		return p, err
	}
	var targets []string
	for _, node := range b.Nodes {
		target, err := forward(ctx, b, node)
		if err != nil {
			return p, err
		}
		targets = append(targets, target)
	}
	rules, err := filepath.Abs(shipped + "alerts.yaml")
	config := fmt.Appendf(nil, `
global: {scrape_interval: 3s, evaluation_interval: 3s}
rule_files: [%q]
scrape_configs:
- {job_name: moot, scheme: https, tls_config: {ca_file: %q}, authorization: {credentials: %q}, static_configs: [{targets: [%s]}]}
`, rules, b.File("n1", "/var/lib/moot/pki/ca.crt"), token, strings.Join(targets, ", "))
	if err := errors.Join(err, os.WriteFile(filepath.Join(dir, "prometheus.yml"), config, 0o600)); err != nil {
		return p, err
	}
	cmd := exec.CommandContext(ctx, program("prometheus"), "--config.file=prometheus.yml", "--storage.tsdb.path=data", "--log.level=warn", "--web.listen-address="+p.address)
	cmd.Dir, cmd.Stderr = dir, os.Stdout
	if err := cmd.Start(); err != nil {
		return p, fmt.Errorf("%w; make bin/prometheus fetches it", err)
	}
	t.Cleanup(func() { _ = cmd.Wait() }) // it was killed
	return p, nil
}

// forward returns a loopback address that leads to a node's API until ctx ends, also in a partition.
func forward(ctx context.Context, b *harness.Bed, node string) (string, error) {
	to, err := b.Addr(node)
	if err != nil {
		return "", err
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return "", err
	}
	context.AfterFunc(ctx, func() { _ = listener.Close() })
	go func() {
		for {
			in, err := listener.Accept()
			if err != nil {
				return
			}
			out, err := b.Dial(ctx, "", "tcp", harness.HostPort(to.String(), 6443))
			if err != nil {
				_ = in.Close() // the scrape fails
				continue
			}
			for _, ends := range [][2]net.Conn{{in, out}, {out, in}} {
				go func() {
					_, _ = io.Copy(ends[0], ends[1])
					_ = ends[0].Close()
				}()
			}
		}
	}()
	return listener.Addr().String(), nil
}

// finds waits until a query has a result.
func (p prometheus) finds(query string) harness.Step {
	return func(ctx context.Context) error {
		defer p.Printf("queried %s", query)
		return p.Eventually(ctx, "a result of "+query, func(ctx context.Context) error {
			req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+p.address+"/api/v1/query?query="+url.QueryEscape(query), nil)
			if err != nil {
				return err
			}
			resp, err := http.DefaultClient.Do(req)
			if err != nil {
				return err
			}
			defer func() { _ = resp.Body.Close() }()
			var answer struct {
				Error string
				Data  struct{ Result []json.RawMessage }
			}
			if err := json.NewDecoder(resp.Body).Decode(&answer); err != nil || len(answer.Data.Result) == 0 {
				return errors.Join(err, errors.New("nothing found "+answer.Error))
			}
			return nil
		})
	}
}

func (p prometheus) fillsAllPanels(ctx context.Context) error {
	var dashboard struct {
		Panels []struct{ Targets []struct{ Expr string } }
	}
	text, err := os.ReadFile(shipped + "grafana.json")
	if err := errors.Join(err, json.Unmarshal(text, &dashboard)); err != nil {
		return err
	}
	var queries []harness.Step
	for _, panel := range dashboard.Panels {
		for _, target := range panel.Targets {
			queries = append(queries, p.finds(target.Expr))
		}
	}
	if len(queries) == 0 {
		return errors.New("the dashboard has no queries")
	}
	return harness.InTurn(ctx, queries...)
}
