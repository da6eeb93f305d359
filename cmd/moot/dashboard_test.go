package main

import (
	"context"
	"encoding/pem"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"k8s.io/client-go/rest"

	"github.com/mootkube/moot/node/dashboard"
)

func TestDashboardKey(t *testing.T) {
	h := behindKey(dashboard.New(dashboard.Record{}), "KEY", "ONCE")
	ask := func(host, path string) *httptest.ResponseRecorder {
		r := httptest.NewRequestWithContext(t.Context(), http.MethodGet, path, nil)
		r.Host = host
		w := httptest.NewRecorder()
		h.ServeHTTP(w, r)
		return w
	}
	for path, want := range map[string]int{
		"/KEY/": 200, "/KEY/record": 200, "/KEY/file": 200, "/KEY/absent": 404,
		"/": 404, "/record": 404, "/key/": 404, "/KEYS/": 404, "/KEY": 307, // Go adds the slash
	} {
		if got := ask("127.0.0.1:8001", path).Code; got != want {
			t.Errorf("%s: status %d, want %d", path, got, want)
		}
	}
	if got := ask("example.org", "/KEY/record").Code; got != http.StatusForbidden {
		t.Errorf("request with a foreign Host header: status %d", got)
	}
	if w := ask("localhost", "/ONCE"); w.Code != http.StatusSeeOther || w.Header().Get("Location") != "/KEY/" {
		t.Errorf("first use of the one-time link: status %d, location %q", w.Code, w.Header().Get("Location"))
	}
	if got := ask("localhost", "/ONCE").Code; got != http.StatusNotFound {
		t.Errorf("second use of the one-time link: status %d", got)
	}
}

// The server stops with its context, and waits for the feed to stop.
func TestDashboardEnds(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	o := dashboardOptions{noOpen: true}
	ended := false
	err := o.serve(ctx, http.NotFoundHandler(), func(ctx context.Context) {
		cancel()
		<-ctx.Done()
		ended = true
	})
	if err != nil || !ended {
		t.Errorf("error %v, feed ended: %v", err, ended)
	}
}

func TestDashboardPortInUse(t *testing.T) {
	listener, err := (&net.ListenConfig{}).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close() //nolint:errcheck // nobody connected
	o := dashboardOptions{noOpen: true, port: netip.MustParseAddrPort(listener.Addr().String()).Port()}
	if err := o.serve(t.Context(), nil, nil); err == nil || !strings.Contains(err.Error(), "--port") {
		t.Errorf("error is %v, want one that says what to do", err)
	}
}

// The kubeconfig supplies the cluster name and the user's namespace. Its errors are reported.
func TestDashboardKubeconfig(t *testing.T) {
	path := filepath.Join(t.TempDir(), "config")
	if err := os.WriteFile(path, []byte(`{"apiVersion": "v1", "kind": "Config", "current-context": "one",
		"clusters": [{"name": "c1", "cluster": {"server": "https://192.0.2.1:6443"}}, {"name": "c2", "cluster": {"server": "https://192.0.2.2:6443"}}],
		"contexts": [{"name": "one", "context": {"cluster": "c1"}}, {"name": "two", "context": {"cluster": "c2", "namespace": "dev"}}]}`), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct{ context, want string }{
		{"", "Cluster c1, default, https://192.0.2.1:6443"},
		{"two", "Cluster c2, dev, https://192.0.2.2:6443"},
	} {
		a, err := (&dashboardOptions{kubeconfig: path, context: tt.context}).access()
		if err != nil {
			t.Fatal(err)
		}
		if got := fmt.Sprintf("%s, %s, %s", a.title, a.namespace, a.config.Host); got != tt.want {
			t.Errorf("context %q is %s, want %s", tt.context, got, tt.want)
		}
	}
	for _, o := range []dashboardOptions{{kubeconfig: path, context: "three"}, {kubeconfig: path + ".absent"}} {
		if _, err := o.access(); err == nil || !strings.Contains(err.Error(), "kubeconfig") {
			t.Errorf("%+v: error is %v", o, err)
		}
	}
}

// A kubeconfig with one member's address fails over to the others when that member is gone.
func TestDashboardFailsOver(t *testing.T) {
	var asked string
	serve := func(name string) (*httptest.Server, netip.AddrPort) {
		s := httptest.NewTLSServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { asked = name }))
		t.Cleanup(s.Close)
		return s, netip.MustParseAddrPort(s.Listener.Addr().String())
	}
	first, firstAddr := serve("first")
	second, secondAddr := serve("second")
	config := &rest.Config{Host: first.URL}
	config.CAData = pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: second.Certificate().Raw})
	if other, _ := withFailover(&rest.Config{Host: "https://api.example.org:6443"}); other != nil {
		t.Error("a name is mistaken for a member's address")
	}
	config, chooser := withFailover(config)
	client, err := rest.HTTPClientFor(config)
	if err != nil {
		t.Fatal(err)
	}
	get := func() error {
		r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, config.Host, nil)
		if err != nil {
			return err
		}
		resp, err := client.Do(r)
		if err != nil {
			return err
		}
		return resp.Body.Close()
	}
	if err := get(); err != nil || asked != "first" {
		t.Errorf("asked %s: %v", asked, err)
	}
	chooser.Learn([]netip.AddrPort{secondAddr, firstAddr})
	first.Close()
	err = get() // this request may be the one that detects the failure
	if err != nil {
		err = get()
	}
	if err != nil || asked != "second" {
		t.Errorf("after the first server stopped, asked %s: %v", asked, err)
	}
}
