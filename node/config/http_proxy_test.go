package config

import (
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"os/exec"
	"testing"

	utilnet "k8s.io/apimachinery/pkg/util/net"
)

// Requests within the cluster never use a proxy.
func TestBypassProxy(t *testing.T) {
	const child = "MOOT_TEST_BYPASS"
	if os.Getenv(child) == "" { // net/http reads the environment once per process
		cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestBypassProxy$", "-test.v")
		cmd.Env = append(os.Environ(), child+"=1", "HTTPS_PROXY=http://192.0.2.9:3128", "no_proxy=intranet.example, 203.0.113.0/28")
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Errorf("%v\n%s", err, out)
		}
		return
	}
	cfg := Default()
	cfg.ClusterCIDR, cfg.ServiceCIDR = networks("10.99.0.0/16,fd42::/48"), networks("10.98.0.0/16,fd43::/112")
	cfg.NodeIP = netip.MustParseAddr("198.51.100.1")
	if err := cfg.BypassProxy(); err != nil {
		t.Fatal(err)
	}
	clients := utilnet.SetTransportDefaults(&http.Transport{}).Proxy // as client-go creates them
	for _, c := range []struct {
		url            string
		daemon, client bool // whether they use the proxy
	}{
		{url: "https://registry.example.com/v2/", daemon: true, client: true},
		{url: "https://203.0.113.99:5000/v2/", daemon: true},
		{url: "https://203.0.113.5:5000/v2/"},
		{url: "https://intranet.example/"},
		{url: "https://hook.default.svc:443/mutate"},
		{url: "https://web.default.svc.cluster.local/"},
		{url: "https://10.99.3.4:8443/"},
		{url: "https://[fd42::5]:8443/"},
		{url: "https://10.98.0.1/"},
		{url: "https://198.51.100.1:10250/containerLogs/"},
		{url: "https://127.0.0.1:6443/"},
		{url: "https://198.51.100.2:10250/containerLogs/", daemon: true}, // a member that joins later
		{url: "https://[2001:db8::2]:10250/containerLogs/", daemon: true},
	} {
		target, err := url.Parse(c.url)
		if err != nil {
			t.Fatal(err)
		}
		req := &http.Request{URL: target}
		for who, proxy := range map[string]struct {
			of   func(*http.Request) (*url.URL, error)
			want bool
		}{"the daemon": {http.ProxyFromEnvironment, c.daemon}, "a client": {clients, c.client}} {
			if got, err := proxy.of(req); err != nil || (got != nil) != proxy.want {
				t.Errorf("%s requests %s through proxy %v, %v", who, c.url, got, err)
			}
		}
	}
}
