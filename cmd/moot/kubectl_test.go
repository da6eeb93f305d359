package main

import (
	"net/netip"
	"os"
	"path/filepath"
	"testing"

	"k8s.io/cli-runtime/pkg/genericclioptions"

	"github.com/mootkube/moot/node/failover"
)

// Only a node's own kubeconfig fails over to other members.
func TestKubectlFailover(t *testing.T) {
	dir := t.TempDir()
	servers := []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:6443"), netip.MustParseAddrPort("192.0.2.2:6443")}
	keep := func(name string, servers []netip.AddrPort) string {
		t.Helper()
		path := filepath.Join(dir, name)
		if err := os.WriteFile(failover.File(path), failover.Format(servers), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	own, alone, other := keep("kubeconfig", servers), keep("alone", servers[:1]), filepath.Join(dir, "config")
	for _, tt := range []struct {
		name              string
		env, flag, server string
		want              bool
	}{
		{name: "own by environment", env: own, want: true},
		{name: "own by flag", env: other, flag: own, want: true},
		{name: "another by flag", env: own, flag: other},
		{name: "another by environment", env: other},
		{name: "several", env: own + ":" + other},
		{name: "none", env: ""},
		{name: "a cluster of one", env: alone},
		{name: "a server", env: own, server: "https://127.0.0.1:6443"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Setenv("KUBECONFIG", tt.env)
			t.Setenv("NO_PROXY", "intranet.example")
			flags := genericclioptions.NewConfigFlags(true)
			*flags.KubeConfig, *flags.APIServer = tt.flag, tt.server
			if got := chooserFor(flags) != nil; got != tt.want {
				t.Errorf("failover enabled: %v, want %v", got, tt.want)
			}
			noProxy := "intranet.example"
			if tt.want {
				noProxy += ",127.0.0.1,192.0.2.2"
			}
			if got := os.Getenv("NO_PROXY"); got != noProxy {
				t.Errorf("NO_PROXY is %q, want %q", got, noProxy)
			}
		})
	}
}

func TestExplainFailure(t *testing.T) {
	for text, want := range map[string]string{
		"":                   "",
		"error: no such pod": "error: no such pod\n",
		"The connection to the server localhost:8080 was refused\n": "The connection to the server localhost:8080 was refused\nmoot: " + errNoKubeconfig.Error() + "\n",
	} {
		if got := explainFailure(text); got != want {
			t.Errorf("%q: %q, want %q", text, got, want)
		}
	}
}
