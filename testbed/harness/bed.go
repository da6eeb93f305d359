package harness

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
	"k8s.io/client-go/transport"

	"github.com/mootkube/moot/testbed"
)

// Bed is a running cluster with clients to it.
type Bed struct {
	*testbed.Cluster
	// Nodes are the names of all nodes.
	Nodes []string
	// Dir is the cluster's directory, for testbed --dir.
	Dir string

	Options Options
	mu      sync.Mutex // guards clients, missed and Out
	// clients has one client per node, created on demand.
	clients map[string]kubernetes.Interface
	remove  func() error
	missed  []error // see [Bed.Limit]
}

func newBed(c *testbed.Cluster, o Options) *Bed {
	b := &Bed{Cluster: c, Options: o, clients: map[string]kubernetes.Interface{}}
	for i := range o.Nodes {
		b.Nodes = append(b.Nodes, fmt.Sprintf("n%d", i+1))
	}
	return b
}

// up starts the cluster and loads the web app's image.
func (b *Bed) up(ctx context.Context) error {
	began := time.Now()
	if err := b.Up(ctx, len(b.Nodes)); err != nil {
		return err
	}
	if b.Options.OtherSystem != nil {
		return nil
	}
	b.Printf("%d nodes formed one cluster %s after the first was started", len(b.Nodes), Seconds(time.Since(began)))
	return b.LoadWebImage(ctx)
}

// LoadWebImage loads the web app's image on all nodes that are on.
func (b *Bed) LoadWebImage(ctx context.Context) error {
	dir, err := os.MkdirTemp("", "moot-image-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	file := filepath.Join(dir, "web.tar")
	if err := b.BuildWebImage(ctx, testbed.DemoImage, file); err != nil {
		return err
	}
	return b.LoadImage(ctx, file)
}

// Printf prints one line of measurements.
func (b *Bed) Printf(format string, args ...any) {
	b.mu.Lock()
	defer b.mu.Unlock()
	_, _ = fmt.Fprintf(b.Options.Out, format+"\n", args...)
}

// Others returns all nodes except the given ones.
func (b *Bed) Others(but ...string) []string {
	return slices.DeleteFunc(slices.Clone(b.Nodes), func(n string) bool { return slices.Contains(but, n) })
}

// Client returns a client for one node's API, connecting from the bridge. It uses only HTTP/1.1, so
// a connection to a crashed node fails only the request that is using it.
func (b *Bed) Client(node string) (kubernetes.Interface, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if c := b.clients[node]; c != nil {
		return c, nil
	}
	c, err := b.Connect(node, nil)
	if err != nil {
		return nil, fmt.Errorf("connect to %s: %w", node, err)
	}
	b.clients[node] = c
	return c, nil
}

// ForgetClients makes [Bed.Client] read the nodes' addresses and kubeconfigs again.
func (b *Bed) ForgetClients() {
	b.mu.Lock()
	defer b.mu.Unlock()
	clear(b.clients)
}

// Connect creates a client. Its requests go through wrap, if that is not nil.
func (b *Bed) Connect(node string, wrap transport.WrapperFunc) (kubernetes.Interface, error) {
	config, err := clientcmd.BuildConfigFromFlags("", b.File(node, "/var/lib/moot/kubeconfig"))
	if err != nil {
		return nil, err
	}
	addr, err := b.Addr(node)
	if err != nil {
		return nil, err
	}
	config.Host = "https://" + net.JoinHostPort(addr.String(), "6443")
	config.NextProtos = []string{"http/1.1"}
	config.QPS = -1
	config.WarningHandler = rest.NoWarnings{}
	config.WrapTransport = wrap
	config.Dial = func(ctx context.Context, network, addr string) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		return b.Dial(ctx, "", network, addr)
	}
	return kubernetes.NewForConfig(config)
}

// Kubectl runs kubectl on a node, against only that node's API.
func (b *Bed) Kubectl(ctx context.Context, node string, args ...string) (string, error) {
	return b.On(ctx, node, nil, append([]string{"kubectl", OwnAPI}, args...)...)
}

// On runs a command on a node and returns its output. An error includes stdout and stderr.
func (b *Bed) On(ctx context.Context, node string, env []string, argv ...string) (string, error) {
	var out, errOut bytes.Buffer
	code, err := b.Exec(ctx, node, testbed.Command{Argv: argv, Env: env, Stdout: &out, Stderr: &errOut})
	if err == nil && code != 0 {
		err = fmt.Errorf("exit status %d: %s%s", code, out.Bytes(), bytes.TrimSpace(errOut.Bytes()))
	}
	if err != nil {
		return out.String(), fmt.Errorf("%s on %s: %w", strings.Join(argv, " "), node, err)
	}
	return strings.TrimSpace(out.String()), nil
}

// Eventually retries until try succeeds or [Options.Patience] runs out.
func (b *Bed) Eventually(ctx context.Context, what string, try func(context.Context) error) error {
	return b.Every(ctx, 200*time.Millisecond, what, try)
}

func (b *Bed) Every(ctx context.Context, interval time.Duration, what string, try func(context.Context) error) error {
	ctx, cancel := context.WithTimeoutCause(ctx, b.Options.Patience, fmt.Errorf("not within %s", b.Options.Patience))
	defer cancel()
	tick := time.NewTicker(interval)
	defer tick.Stop()
	var last error
	for {
		one, done := context.WithTimeout(ctx, 30*time.Second)
		err := try(one)
		done()
		if err == nil {
			return nil
		}
		if ctx.Err() == nil || last == nil {
			last = err // the error is not the wait's own timeout
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return fmt.Errorf("%s: %w: %w", what, context.Cause(ctx), last)
		}
	}
}

// Holds checks that a condition stays true for d.
func (b *Bed) Holds(ctx context.Context, d time.Duration, what string, check func(context.Context) error) error {
	end := time.NewTimer(d)
	defer end.Stop()
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for {
		if err := check(ctx); err != nil {
			return fmt.Errorf("%s: %w", what, err)
		}
		select {
		case <-tick.C:
		case <-end.C:
			return nil
		case <-ctx.Done():
			return fmt.Errorf("%s: %w", what, ctx.Err())
		}
	}
}

// WaitConverged waits until all nodes are one cluster with equal replicas.
func (b *Bed) WaitConverged(ctx context.Context) error {
	if err := b.WaitOneCluster(ctx, b.Nodes); err != nil {
		return err
	}
	_, err := b.SameDigest(ctx, b.Nodes)
	return err
}

// NodesOpen waits until all nodes accept pods. The leader closes unreachable nodes to new pods, and
// reopens them shortly after they return.
func (b *Bed) NodesOpen(ctx context.Context, via string) error {
	return b.Eventually(ctx, "all nodes to accept pods", func(ctx context.Context) error {
		out, err := b.Kubectl(ctx, via, "get", "nodes", "-o", `jsonpath={range .items[*]}{.spec.taints[*].key}{end}`)
		if err == nil && out != "" {
			err = fmt.Errorf("taints %s", out)
		}
		return err
	})
}

// SameDigest waits until the nodes' replicas have the same digest.
func (b *Bed) SameDigest(ctx context.Context, nodes []string) (string, error) {
	var digest string
	err := b.Eventually(ctx, "equal digests on "+strings.Join(nodes, ", "), func(ctx context.Context) error {
		seen := map[string][]string{}
		for _, node := range nodes {
			m, err := b.Membership(ctx, node)
			if err != nil {
				return err
			}
			if m.Digest == "" {
				return fmt.Errorf("%s reports no digest", node)
			}
			seen[m.Digest] = append(seen[m.Digest], node)
			digest = m.Digest
		}
		if len(seen) > 1 {
			return fmt.Errorf("%d digests: %v", len(seen), seen)
		}
		return nil
	})
	return digest, err
}

// Leader returns the leader according to one node.
func (b *Bed) Leader(ctx context.Context, via string) (string, error) {
	m, err := b.Membership(ctx, via)
	if err == nil && m.Leader == "" {
		err = fmt.Errorf("%s knows no leader", via)
	}
	return m.Leader, err
}

// OneLeader waits until the nodes, which must be connected, agree on one of them as the leader.
func (b *Bed) OneLeader(ctx context.Context, nodes []string) (string, error) {
	var leader string
	err := b.Eventually(ctx, "one leader of "+strings.Join(nodes, ", "), func(ctx context.Context) error {
		leader = ""
		for _, node := range nodes {
			l, err := b.Leader(ctx, node)
			if err != nil {
				return err
			}
			if !slices.Contains(nodes, l) {
				return fmt.Errorf("%s follows %s, which is not on its side", node, l)
			}
			if leader != "" && l != leader {
				return fmt.Errorf("%s follows %s, others follow %s", node, l, leader)
			}
			leader = l
		}
		return nil
	})
	return leader, err
}

func Seconds(d time.Duration) string { return fmt.Sprintf("%.2f s", d.Seconds()) }

func Millis(d time.Duration) string { return fmt.Sprintf("%.1f ms", float64(d.Microseconds())/1000) }

// Quantile sorts the n durations and returns the one at rank p·n, rounded up.
func Quantile(ds []time.Duration, p float64) time.Duration {
	if len(ds) == 0 {
		return 0
	}
	slices.Sort(ds)
	rank := int(p*float64(len(ds)) + 0.999999)
	return ds[min(max(rank, 1), len(ds))-1]
}

func Median(ds []time.Duration) time.Duration { return Quantile(ds, 0.5) }

// Durations formats durations in seconds.
func Durations(ds []time.Duration) string {
	var out []string
	for _, d := range ds {
		out = append(out, fmt.Sprintf("%.2f", d.Seconds()))
	}
	return strings.Join(out, " ")
}

// RemoveWord removes one word from a text.
func RemoveWord(text, word string) (rest string, ok bool) {
	words := strings.Fields(text)
	i := slices.Index(words, word)
	if i < 0 {
		return text, false
	}
	return strings.Join(slices.Delete(words, i, i+1), " "), true
}

// OwnAPI makes kubectl use only the node's own API, without failover.
const OwnAPI = "--server=https://127.0.0.1:6443"

// once stops client-go from retrying a request when the response asks for that, because the first
// attempt may have been applied.
type once struct{ http.RoundTripper }

func SendOnce(rt http.RoundTripper) http.RoundTripper { return once{rt} }

// RoundTrip sends the request and removes Retry-After from the response.
func (o once) RoundTrip(r *http.Request) (*http.Response, error) {
	resp, err := o.RoundTripper.RoundTrip(r)
	if resp != nil {
		resp.Header.Del("Retry-After")
	}
	return resp, err
}
