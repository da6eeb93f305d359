package failover

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
	"k8s.io/client-go/transport/spdy"
	"k8s.io/client-go/transport/websocket"

	"github.com/mootkube/moot/node/pki"
	"github.com/mootkube/moot/testbed/loopback"
)

// cluster has the keys of one cluster.
type cluster struct {
	*testing.T
	first *pki.Bundle
	keys  pki.Material
}

func newCluster(t *testing.T) *cluster {
	t.Helper()
	c := &cluster{T: t}
	dir := t.TempDir()
	c.first = c.issue(dir, "n1")
	var err error
	if c.keys, err = pki.Export(dir); err != nil {
		t.Fatal(err)
	}
	return c
}

func (c *cluster) issue(dir, name string) *pki.Bundle {
	c.Helper()
	bundle, err := pki.Ensure(dir, pki.Params{
		NodeName: name, NodeIPs: []netip.Addr{netip.MustParseAddr("192.0.2.1")}, ServiceIP: netip.MustParseAddr("10.43.0.1"),
		ClusterDomain: "cluster.local", APIPort: 6443,
	}, time.Now())
	if err != nil {
		c.Fatal(err)
	}
	return bundle
}

// server is a member's API server: it answers with its name, the request's body and
// the user.
type server struct {
	*httptest.Server
	addr netip.AddrPort

	mu   sync.Mutex
	seen []string // requests, as method and path
}

func (c *cluster) serve(name string) *server {
	c.Helper()
	dir := filepath.Join(c.TempDir(), name)
	if err := pki.Import(dir, c.keys); err != nil {
		c.Fatal(err)
	}
	bundle := c.issue(dir, name)
	cert, err := tls.LoadX509KeyPair(bundle.APIServer.Cert, bundle.APIServer.Key)
	if err != nil {
		c.Fatal(err)
	}
	s := &server{}
	s.Server = httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		s.mu.Lock()
		s.seen = append(s.seen, r.Method+" "+r.URL.Path)
		s.mu.Unlock()
		if r.Header.Get("Upgrade") != "" {
			http.Error(w, "no upgrade at "+name, http.StatusForbidden)
			return
		}
		body, _ := io.ReadAll(r.Body)
		_, _ = fmt.Fprintf(w, "%s %s %s", name, r.TLS.PeerCertificates[0].Subject.CommonName, body)
	}))
	s.EnableHTTP2 = true
	s.TLS = &tls.Config{Certificates: []tls.Certificate{cert}, ClientAuth: tls.RequireAnyClientCert}
	s.Config.ErrorLog = log.New(io.Discard, "", 0)
	s.StartTLS()
	c.Cleanup(s.Close)
	s.addr = netip.MustParseAddrPort(s.Listener.Addr().String())
	return s
}

func (s *server) requests() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.seen)
}

// client returns the client configuration of the admin kubeconfig, pointed at the first of servers.
func (c *cluster) client(servers ...netip.AddrPort) (config *rest.Config, told *[]netip.AddrPort) {
	c.Helper()
	config, err := clientcmd.BuildConfigFromFlags("https://"+servers[0].String(), c.first.Admin)
	if err != nil {
		c.Fatal(err)
	}
	told = new([]netip.AddrPort)
	chooser := NewChooser(servers, func(to netip.AddrPort) { *told = append(*told, to) })
	chooser.Wrap(config)
	return config, told
}

func send(ctx context.Context, config *rest.Config, method, body string) (string, error) {
	client, err := rest.HTTPClientFor(config)
	if err != nil {
		return "", err
	}
	req, err := http.NewRequestWithContext(ctx, method, config.Host+"/api", bytes.NewReader([]byte(body)))
	if err != nil {
		return "", err
	}
	resp, err := client.Do(req)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close() //nolint:errcheck // it was only read
	answer, err := io.ReadAll(resp.Body)
	return string(answer), err
}

func (c *cluster) wantAnswer(config *rest.Config, from, body string) {
	c.Helper()
	got, err := send(c.Context(), config, http.MethodPost, body)
	if want := from + " moot:admin " + body; err != nil || got != want {
		c.Errorf("answer %q, %v, want %q", got, err, want)
	}
}

// silent accepts connections and never responds, like a daemon that is starting.
func silent(t *testing.T) netip.AddrPort {
	t.Helper()
	listener, err := (&net.ListenConfig{}).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = listener.Close() })
	return netip.MustParseAddrPort(listener.Addr().String())
}

func TestRequestsGoToTheFirstThatAnswers(t *testing.T) {
	c := newCluster(t)
	n1, n2 := c.serve("n1"), c.serve("n2")
	stranger := newCluster(t).serve("other")
	tests := []struct {
		name    string
		servers []netip.AddrPort
		from    string
		told    []netip.AddrPort
	}{
		{"this node's", []netip.AddrPort{n1.addr, n2.addr}, "n1", nil},
		{"it is down", []netip.AddrPort{loopback.Addr(t), n2.addr, n1.addr}, "n2", []netip.AddrPort{n2.addr}},
		{"it is starting", []netip.AddrPort{silent(t), n2.addr}, "n2", []netip.AddrPort{n2.addr}},
		{"another cluster has a member's address", []netip.AddrPort{loopback.Addr(t), stranger.addr, n2.addr}, "n2", []netip.AddrPort{n2.addr}},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			c := &cluster{T: t, first: c.first}
			config, told := c.client(tt.servers...)
			c.wantAnswer(config, tt.from, "one")
			c.wantAnswer(config, tt.from, "two")
			if !slices.Equal(*told, tt.told) {
				t.Errorf("notified of %v, want %v", *told, tt.told)
			}
		})
	}
	if seen := stranger.requests(); len(seen) > 0 {
		t.Errorf("another cluster got %q", seen)
	}
}

func TestServerDiesBetweenRequests(t *testing.T) {
	c := newCluster(t)
	n1, n2 := c.serve("n1"), c.serve("n2")
	config, told := c.client(n1.addr, n2.addr)
	config.NextProtos = []string{"http/1.1"}
	n1.Config.SetKeepAlivesEnabled(false) // otherwise the second request may race with the close
	c.wantAnswer(config, "n1", "one")
	n1.Close()
	c.wantAnswer(config, "n2", "two")
	if !slices.Equal(*told, []netip.AddrPort{n2.addr}) || len(n2.requests()) != 1 {
		t.Errorf("notified of %v, n2 got %q", *told, n2.requests())
	}
}

func TestNoServerAnswers(t *testing.T) {
	c := newCluster(t)
	first := loopback.Addr(t)
	config, told := c.client(first, loopback.Addr(t), loopback.Addr(t))
	for range 2 {
		_, err := send(t.Context(), config, http.MethodGet, "")
		if !errors.Is(err, syscall.ECONNREFUSED) || !strings.Contains(err.Error(), first.String()) {
			t.Errorf("error %v, want the error from this node's server", err)
		}
	}
	if len(*told) > 0 {
		t.Errorf("notified of %v", *told)
	}
}

// Upgraded connections, as for exec and port-forward, use dialers that ignore a client's
// configuration.
func TestUpgradesGoToTheServerThatAnswers(t *testing.T) {
	c := newCluster(t)
	n2 := c.serve("n2")
	config, _ := c.client(loopback.Addr(t), n2.addr)

	rt, holder, err := websocket.RoundTripperFor(config)
	if err != nil {
		t.Fatal(err)
	}
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, config.Host+"/exec", http.NoBody)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := websocket.Negotiate(rt, holder, req, "v5.channel.k8s.io"); err == nil || !strings.Contains(err.Error(), "no upgrade at n2") {
		t.Errorf("WebSocket: %v", err)
	}

	spdyTripper, upgrader, err := spdy.RoundTripperFor(config)
	if err != nil {
		t.Fatal(err)
	}
	dialer := spdy.NewDialer(upgrader, &http.Client{Transport: spdyTripper}, http.MethodPost, req.URL)
	if _, _, err := dialer.Dial("v4.channel.k8s.io"); err == nil || !strings.Contains(err.Error(), "no upgrade at n2") {
		t.Errorf("SPDY: %v", err)
	}
	if got := n2.requests(); !slices.Equal(got, []string{"GET /exec", "POST /exec"}) {
		t.Errorf("n2 got %q", got)
	}
}

func TestOtherClientsAreLeftAlone(t *testing.T) {
	c := newCluster(t)
	n2 := c.serve("n2")
	down := loopback.Addr(t)
	for name, change := range map[string]func(*rest.Config){
		"another server":           func(config *rest.Config) { config.Host = "https://" + loopback.Addr(t).String() },
		"a proxy":                  func(config *rest.Config) { config.Proxy = http.ProxyFromEnvironment },
		"no check":                 func(config *rest.Config) { config.Insecure, config.CAData = true, nil },
		"the system's authorities": func(config *rest.Config) { config.CAData = nil },
	} {
		config, err := clientcmd.BuildConfigFromFlags("https://"+down.String(), c.first.Admin)
		if err != nil {
			t.Fatal(err)
		}
		change(config)
		NewChooser([]netip.AddrPort{down, n2.addr}, func(netip.AddrPort) {}).Wrap(config)
		if _, err := send(t.Context(), config, http.MethodGet, ""); !errors.Is(err, syscall.ECONNREFUSED) || config.WrapTransport != nil {
			t.Errorf("%s: error %v", name, err)
		}
	}
	if seen := n2.requests(); len(seen) > 0 {
		t.Errorf("a member got %q", seen)
	}
}
