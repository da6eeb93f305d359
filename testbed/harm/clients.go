package harm

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/mootkube/moot/testbed"
	"github.com/mootkube/moot/testbed/caller"
)

// clientKind is a command of testbed/web that sends requests.
type clientKind struct {
	args  []string
	port  string // of its reports
	wants func(workload) bool
}

// askers open a connection for each request, five times a second, and give up after a second.
// More would make the clients the largest load on the host.
func askers() clientKind {
	return clientKind{[]string{"ask", "--every=200ms", "--timeout=1s", "--slow=1s"}, "18080", func(workload) bool { return true }}
}

// holders keep connections open and never give up, so only a reset counts as a failure.
func holders() clientKind {
	return clientKind{[]string{"hold", "--every=2s", "--timeout=1h", "--conns=8"}, "18081", func(w workload) bool { return w.held }}
}

// clients are processes on the nodes, outside pods, that call the Services by their cluster IPs.
type clients struct {
	http      *http.Client
	addresses map[Role]string // of the reports
	workloads []string        // in the order of the reports
	stop      func()
}

// reports holds the report of each node's client for each workload.
type reports map[string]map[Role]caller.Report

// startClients starts a client on each of the nodes, and waits until all get answers. The caller
// must call stop.
func (d *deployment) startClients(ctx context.Context, kind clientKind, on []Role) (*clients, error) {
	running, cancel := context.WithCancelCause(ctx)
	var processes sync.WaitGroup
	c := &clients{addresses: map[Role]string{}, http: &http.Client{Transport: &http.Transport{
		DialContext: func(ctx context.Context, network, addr string) (net.Conn, error) {
			return d.bed.Dial(ctx, "", network, addr)
		},
	}}}
	c.stop = func() {
		cancel(nil)
		processes.Wait()
		c.http.CloseIdleConnections()
	}
	var targets []string
	for _, w := range d.workloads {
		if kind.wants(w) {
			c.workloads, targets = append(c.workloads, w.name), append(targets, d.services[w.name])
		}
	}
	for _, r := range on {
		addr, err := d.bed.Addr(d.nodes[r])
		if err != nil {
			c.stop()
			return nil, err
		}
		c.addresses[r] = net.JoinHostPort(addr.String(), kind.port)
		// The kernel must not choose the client when a pod exhausts the node's memory.
		argv := []string{"sh", "-c", `echo -1000 2>/dev/null >/proc/self/oom_score_adj; GOMAXPROCS=1 exec /run/testbed/bin/testbed-web "$@"`, "sh"}
		argv = append(append(append(argv, kind.args...), "--listen="+c.addresses[r]), targets...)
		processes.Go(func() {
			var said strings.Builder
			code, err := d.bed.Exec(running, d.nodes[r], testbed.Command{Argv: argv, Stderr: &said})
			cancel(errors.Join(fmt.Errorf("the client on %s has exited with status %d: %s", d.nodes[r], code, said.String()), err))
		})
	}
	if err := eventually(running, "serve the clients", c.served); err != nil {
		err = errors.Join(err, context.Cause(running))
		c.stop()
		return nil, err
	}
	return c, nil
}

// served returns an error unless all clients have had only answers for a moment.
func (c *clients) served(ctx context.Context) error {
	all, err := c.peek(ctx)
	for name, byRole := range all {
		for r, report := range byRole {
			if report.Calm < 3*time.Second || answers(report) == 0 {
				return fmt.Errorf("%s does not answer on the %s: %v", name, r, report.Errors)
			}
		}
	}
	return err
}

func answers(r caller.Report) int { return r.Tries - r.Failures }

// peek returns the reports since the last take.
func (c *clients) peek(ctx context.Context) (reports, error) { return c.fetch(ctx, "/peek") }

// take returns the reports, and starts new ones.
func (c *clients) take(ctx context.Context) (reports, error) { return c.fetch(ctx, "/take") }

func (c *clients) fetch(ctx context.Context, path string) (reports, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	all := reports{}
	for _, name := range c.workloads {
		all[name] = map[Role]caller.Report{}
	}
	for r, addr := range c.addresses {
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+addr+path, nil)
		if err != nil {
			return nil, err
		}
		resp, err := c.http.Do(req)
		if err != nil {
			return nil, fmt.Errorf("ask the client on the %s: %w", r, err)
		}
		var list []caller.Report
		if err := errors.Join(json.NewDecoder(resp.Body).Decode(&list), resp.Body.Close()); err != nil {
			return nil, fmt.Errorf("read the report of the client on the %s: %w", r, err)
		}
		for i, report := range list {
			all[c.workloads[i]][r] = report
		}
	}
	return all, nil
}
