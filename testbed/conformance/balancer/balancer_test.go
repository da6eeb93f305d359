package main

import (
	"bufio"
	"crypto/tls"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"slices"
	"testing"

	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
	"k8s.io/client-go/tools/clientcmd/api"
	"k8s.io/client-go/util/cert"
)

func TestEachRequestGoesToTheNextServer(t *testing.T) {
	config := start(t)
	client := clientOf(t, config)
	var order []string
	for range 6 {
		order = append(order, get(t, client, config.Host+"/number"))
	}
	if !slices.Equal(order[:3], order[3:]) || len(slices.Compact(slices.Sorted(slices.Values(order)))) != 3 {
		t.Errorf("requests went to servers %v, want all three in turn", order)
	}
}

func TestCredentialsStayAsTheyCame(t *testing.T) {
	admin := start(t)
	token := rest.AnonymousClientConfig(admin)
	token.BearerToken = "secret"
	impersonated := rest.CopyConfig(admin)
	impersonated.Impersonate.UserName = "jane"
	other := rest.CopyConfig(admin)
	other.CertData, other.KeyData = newCert(t, "john")

	for _, c := range []struct {
		name   string
		config *rest.Config
		want   string
	}{
		{"administrator", admin, `certificate "admin", token "", as ""`},
		{"nobody", rest.AnonymousClientConfig(admin), `certificate "", token "", as ""`},
		{"token", token, `certificate "", token "Bearer secret", as ""`},
		{"impersonation", impersonated, `certificate "admin", token "", as "jane"`},
		{"another certificate", other, "the balancer can pass on no client certificate but the administrator's\n"},
	} {
		if got := get(t, clientOf(t, c.config), c.config.Host+"/who"); got != c.want {
			t.Errorf("%s: the server saw %s, want %s", c.name, got, c.want)
		}
	}
}

func TestEventsArriveWhileTheWatchLasts(t *testing.T) {
	config := start(t)
	resp, err := clientOf(t, config).Get(config.Host + "/watch")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = resp.Body.Close() }()
	if event, err := bufio.NewReader(resp.Body).ReadString('\n'); event != "event\n" {
		t.Errorf("read %q, %v from an open watch", event, err)
	}
}

func TestUpgradesBecomeStreams(t *testing.T) {
	config := start(t)
	tlsConfig, err := rest.TLSConfigFor(config)
	if err != nil {
		t.Fatal(err)
	}
	for _, protocol := range []string{"SPDY/3.1", "websocket"} {
		conn, err := tls.Dial("tcp", config.Host[len("https://"):], tlsConfig)
		if err != nil {
			t.Fatal(err)
		}
		fmt.Fprintf(conn, "POST /echo HTTP/1.1\r\nHost: api\r\nConnection: Upgrade\r\nUpgrade: %s\r\n\r\n", protocol)
		r := bufio.NewReader(conn)
		resp, err := http.ReadResponse(r, nil)
		if err != nil {
			t.Fatal(err)
		}
		if resp.StatusCode != http.StatusSwitchingProtocols || resp.Header.Get("Upgrade") != protocol {
			t.Fatalf("%s: answered %s, %v", protocol, resp.Status, resp.Header)
		}
		fmt.Fprint(conn, "hello")
		if err := conn.CloseWrite(); err != nil {
			t.Fatal(err)
		}
		if echo, err := io.ReadAll(r); string(echo) != "hello" || err != nil {
			t.Errorf("%s: read %q, %v", protocol, echo, err)
		}
		_ = conn.Close()
	}
}

// start starts a balancer for three API servers, and returns its client configuration.
func start(t *testing.T) *rest.Config {
	t.Helper()
	var urls []string
	cluster := api.NewCluster()
	for i := range 3 {
		s := httptest.NewUnstartedServer(apiServer(i))
		s.TLS = &tls.Config{ClientAuth: tls.RequestClientCert}
		s.StartTLS()
		t.Cleanup(s.Close)
		urls = append(urls, s.URL)
		cluster.Server = s.URL
		cluster.CertificateAuthorityData = pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.Certificate().Raw})
	}
	user := api.NewAuthInfo()
	user.ClientCertificateData, user.ClientKeyData = newCert(t, "admin")
	file := api.NewConfig()
	file.Clusters["moot"], file.AuthInfos["admin"] = cluster, user
	file.Contexts["moot"], file.CurrentContext = &api.Context{Cluster: "moot", AuthInfo: "admin"}, "moot"
	dir := t.TempDir()
	kubeconfig, out := filepath.Join(dir, "admin"), filepath.Join(dir, "balanced")
	if err := clientcmd.WriteToFile(*file, kubeconfig); err != nil {
		t.Fatal(err)
	}

	l, server, err := prepare(kubeconfig, out, "127.0.0.1:0", urls)
	if err != nil {
		t.Fatal(err)
	}
	done := make(chan error, 1)
	go func() { done <- server.ServeTLS(l, "", "") }()
	t.Cleanup(func() {
		_ = server.Close()
		if err := <-done; !errors.Is(err, http.ErrServerClosed) {
			t.Errorf("serve: %v", err)
		}
	})
	config, err := clientcmd.BuildConfigFromFlags("", out)
	if err != nil {
		t.Fatal(err)
	}
	return config
}

// apiServer is a backend that describes each request in its response.
func apiServer(number int) http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("/number", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, number) })
	mux.HandleFunc("/who", func(w http.ResponseWriter, r *http.Request) {
		name := ""
		if certs := r.TLS.PeerCertificates; len(certs) > 0 {
			name = certs[0].DNSNames[0]
		}
		fmt.Fprintf(w, "certificate %q, token %q, as %q", name, r.Header.Get("Authorization"), r.Header.Get("Impersonate-User"))
	})
	mux.HandleFunc("/watch", func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintln(w, "event")
		_ = http.NewResponseController(w).Flush()
		<-r.Context().Done()
	})
	mux.HandleFunc("/echo", func(w http.ResponseWriter, r *http.Request) {
		conn, rw, err := http.NewResponseController(w).Hijack()
		if err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}
		defer func() { _ = conn.Close() }()
		fmt.Fprintf(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: %s\r\n\r\n", r.Header.Get("Upgrade"))
		_, _ = io.Copy(conn, rw)
	})
	return mux
}

func newCert(t *testing.T, name string) (certPEM, keyPEM []byte) {
	t.Helper()
	certPEM, keyPEM, err := cert.GenerateSelfSignedCertKey(name, []net.IP{}, nil)
	if err != nil {
		t.Fatal(err)
	}
	return certPEM, keyPEM
}

func clientOf(t *testing.T, config *rest.Config) *http.Client {
	t.Helper()
	client, err := rest.HTTPClientFor(config)
	if err != nil {
		t.Fatal(err)
	}
	return client
}

func get(t *testing.T, client *http.Client, url string) string {
	t.Helper()
	resp, err := client.Get(url)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = resp.Body.Close() }()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	return string(body)
}
