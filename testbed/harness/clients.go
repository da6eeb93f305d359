package harness

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/mootkube/moot/testbed/caller"
)

const (
	// Promised is how long clients may see errors when a backend's node dies.
	Promised = time.Second
	// Drain is how long a terminating pod keeps serving, as a user would configure it.
	Drain = 5 * time.Second
	// Quiet is the time without errors that counts as recovered. It is longer than a request can
	// hang.
	Quiet = 4 * time.Second
)

// Watched is one client process.
type Watched struct {
	Names   []string // for each address
	Kept    bool     // uses persistent connections
	HTTP    *http.Client
	Address string
}

func (w *Watched) Report(ctx context.Context, path string) ([]caller.Report, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+w.Address+path, nil)
	if err != nil {
		return nil, err
	}
	resp, err := w.HTTP.Do(req)
	if err != nil {
		return nil, fmt.Errorf("read the report of client %s: %w", w.Names[0], err)
	}
	var out []caller.Report
	err = json.NewDecoder(resp.Body).Decode(&out)
	return out, errors.Join(err, resp.Body.Close())
}

// FailureTimes lists the times of the first failures, relative to the start of the report's period.
func FailureTimes(r caller.Report) string {
	if len(r.Failed) == 0 {
		return ""
	}
	return ", started at " + Durations(r.Failed) + " s"
}

func Get(ctx context.Context, from Place, url string) error {
	_, err := from.Run(ctx, "get", url)
	return err
}

const (
	DNSIP     = "10.43.0.10" // of the Service of all DNS servers
	CornerIP  = "192.0.2.77" // the stub domain server's answer to every query
	CustomMap = "coredns-custom"
)

// Place is a client location. The client is the web app's binary.
type Place struct {
	Name string
	Run  func(ctx context.Context, args ...string) (string, error)
}

// NodePlace is a node's host network.
func (b *Bed) NodePlace(node string) Place {
	return Place{Name: node, Run: func(ctx context.Context, args ...string) (string, error) {
		return b.On(ctx, node, nil, append([]string{"testbed-web"}, args...)...)
	}}
}

// PodPlace is a pod on a node.
func (s *Space) PodPlace(node, pod string) Place {
	return Place{Name: "a pod on " + node, Run: func(ctx context.Context, args ...string) (string, error) {
		return s.Kubectl(ctx, node, append([]string{"-n", s.Name, "exec", pod, "--", "/web"}, args...)...)
	}}
}

// Question describes the requests that are sent concurrently to each address.
type Question struct {
	Tries   int
	UDP     bool
	Timeout time.Duration // per request; 0: the client's default
	Port    int           // source port; 0: any
}

// Ask returns a report for each address.
func (p Place) Ask(ctx context.Context, q Question, addresses ...string) ([]caller.Report, error) {
	args := []string{"ask", "--tries", strconv.Itoa(q.Tries), "--every", "5ms"}
	if q.UDP {
		args = append(args, "--udp")
	}
	if q.Timeout > 0 {
		args = append(args, "--timeout", q.Timeout.String())
	}
	if q.Port > 0 {
		args = append(args, "--from", strconv.Itoa(q.Port))
	}
	out, err := p.Run(ctx, append(args, addresses...)...)
	if err != nil {
		return nil, fmt.Errorf("ask from %s: %w", p.Name, err)
	}
	var reports []caller.Report
	for dec := json.NewDecoder(strings.NewReader(out)); len(reports) < len(addresses); {
		var r caller.Report
		if err := dec.Decode(&r); err != nil {
			return nil, fmt.Errorf("ask from %s: read the report: %w", p.Name, err)
		}
		reports = append(reports, r)
	}
	return reports, nil
}

// AskOne returns the report for one address.
func (p Place) AskOne(ctx context.Context, q Question, address string) (caller.Report, error) {
	all, err := p.Ask(ctx, q, address)
	if err != nil {
		return caller.Report{}, err
	}
	return all[0], nil
}

// Answered returns an error unless every request in every report was answered.
func (p Place) Answered(reports []caller.Report) error {
	var errs []error
	for _, r := range reports {
		if r.Failures > 0 || r.Tries == 0 {
			errs = append(errs, fmt.Errorf("from %s to %s: %d of %d failed: %v%s; %d were slow, the slowest %s",
				p.Name, r.Target, r.Failures, r.Tries, r.Errors, FailureTimes(r), r.Slow, Seconds(r.Longest)))
		}
	}
	return errors.Join(errs...)
}

// Silent returns an error if any request was answered.
func (p Place) Silent(reports ...caller.Report) error {
	var errs []error
	for _, r := range reports {
		if r.Failures != r.Tries {
			errs = append(errs, fmt.Errorf("from %s to %s: %d of %d were answered, by %v", p.Name, r.Target, r.Tries-r.Failures, r.Tries, r.Pods))
		}
	}
	return errors.Join(errs...)
}

func HostPort(addr string, port int32) string { return net.JoinHostPort(addr, strconv.Itoa(int(port))) }
