package config

import (
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/mootkube/moot/node/datadir"
	"github.com/mootkube/moot/node/join"
)

// TestSettle covers mistakes that must be found before a node joins.
func TestSettle(t *testing.T) {
	log := slog.New(slog.DiscardHandler)
	file := func(text string) string {
		path := filepath.Join(t.TempDir(), "file.yaml")
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	for name, test := range map[string]struct {
		change func(*Config)
		want   string // substring of the error; empty for no error
	}{
		"nothing": {func(*Config) {}, ""},
		"arguments": {func(c *Config) {
			c.APIServerArgs = []string{"audit-policy-file=" + file("apiVersion: audit.k8s.io/v1\nkind: Policy\nrules:\n- level: Metadata\n"), "audit-log-path=-"}
			c.KubeletArgs = []string{"max-pods=50", "node-labels=tier=edge", "kube-reserved=cpu=100m"}
			c.ControllerArgs, c.SchedulerArgs = []string{"node-monitor-grace-period=7s"}, []string{"profiling"}
		}, ""},
		"node name":          {func(c *Config) { c.NodeName = "Not A Name" }, `--node-name "Not A Name"`},
		"node address":       {func(c *Config) { c.NodeIP = netip.MustParseAddr("192.0.2.77") }, "--node-ip 192.0.2.77: no interface"},
		"data directory":     {func(c *Config) { c.DataDir = "x" }, `--data-dir "x": must be an absolute path`},
		"state directory":    {func(c *Config) { c.StateDir = "/" + strings.Repeat("x", 60) }, "too long for the shims' sockets"},
		"networks":           {func(c *Config) { c.ClusterCIDR = join.Networks{First: netip.MustParsePrefix("10.42.0.1/16")} }, "--cluster-cidr 10.42.0.1/16: has host bits set"},
		"domain":             {func(c *Config) { c.ClusterDomain = "a_b" }, `--cluster-domain "a_b"`},
		"member":             {func(c *Config) { c.Join = "192.0.2.1:" }, `--join "192.0.2.1:": must be host:port`},
		"token":              {func(c *Config) { c.Join, c.Token = "192.0.2.1:7443", "moot1.x" }, "--token: read token"},
		"certificate name":   {func(c *Config) { c.TLSSANs = []string{"kühl.example.com"} }, `--tls-san "kühl.example.com"`},
		"kubelet flag":       {func(c *Config) { c.KubeletArgs = []string{"max-podz=50"} }, "--kubelet-arg max-podz"},
		"kubelet value":      {func(c *Config) { c.KubeletArgs = []string{"max-pods=-50"} }, "--max-pods"},
		"node label":         {func(c *Config) { c.KubeletArgs = []string{"node-labels=a b=c"} }, "invalid node labels"},
		"reserved resource":  {func(c *Config) { c.KubeletArgs = []string{"system-reserved=cpu=some"} }, "system-reserved: cpu=some: must be a quantity"},
		"eviction":           {func(c *Config) { c.KubeletArgs = []string{"eviction-hard=disk<5%"} }, "disk"},
		"cipher":             {func(c *Config) { c.KubeletArgs = []string{"tls-cipher-suites=NONE"} }, "NONE"},
		"cgroup root":        {func(c *Config) { c.CgroupRoot = "/no/such" }, "cgroup root"},
		"API flag":           {func(c *Config) { c.APIServerArgs = []string{"event-tll=1h"} }, "--apiserver-arg event-tll"},
		"API value":          {func(c *Config) { c.APIServerArgs = []string{"enable-admission-plugins=None"} }, "--apiserver-arg: "},
		"API file":           {func(c *Config) { c.APIServerArgs = []string{"audit-policy-file=" + file("kind: Policy\n")} }, "--apiserver-arg: audit-policy-file"},
		"API file missing":   {func(c *Config) { c.APIServerArgs = []string{"authentication-config=/no/such"} }, "/no/such"},
		"API tokens":         {func(c *Config) { c.APIServerArgs = []string{"token-auth-file=" + file("secret,admin,1\r\n")} }, ""},
		"API certificate":    {func(c *Config) { c.APIServerArgs = []string{"tls-sni-cert-key=/no/cert,/no/key"} }, "--apiserver-arg: tls-sni-cert-key"},
		"API sign-on":        {func(c *Config) { c.APIServerArgs = []string{"oidc-issuer-url=issuer", "oidc-client-id=moot"} }, "--apiserver-arg: "},
		"API authorization":  {func(c *Config) { c.APIServerArgs = []string{"authorization-mode=Nod"} }, "--apiserver-arg: "},
		"controller":         {func(c *Config) { c.ControllerArgs = []string{"controllers=none-such"} }, "--controller-arg: "},
		"scheduler file":     {func(c *Config) { c.SchedulerArgs = []string{"config=" + file("profile: x\n")} }, "--scheduler-arg config"},
		"name of the member": {func(c *Config) { keepMembership(t, c, "n0") }, "a member cannot change its name"},
	} {
		t.Run(name, func(t *testing.T) {
			cfg := Default()
			cfg.DataDir, cfg.NodeName, cfg.NodeIP = t.TempDir(), "n1", netip.MustParseAddr("192.0.2.10")
			if err := cfg.SaveNodeIPs(cfg.NodeIPs()); err != nil { // the stand-in interface would have this address
				t.Fatal(err)
			}
			test.change(&cfg)
			before, _ := os.ReadDir(cfg.DataDir)
			err := cfg.Settle(t.Context(), log)
			if test.want == "" && err != nil || test.want != "" && (err == nil || !strings.Contains(err.Error(), test.want)) {
				t.Errorf("error %v, want %q", err, test.want)
			}
			if after, _ := os.ReadDir(cfg.DataDir); len(after) != len(before) {
				t.Errorf("wrote %v", after)
			}
		})
	}
}

func keepMembership(t *testing.T, c *Config, name string) {
	t.Helper()
	as := *c
	as.NodeName = name
	if err := datadir.SaveMembership(c.DataDir, as.NewMembership(datadir.FirstNumber)); err != nil {
		t.Fatal(err)
	}
}

func TestSettleNamesAllMistakes(t *testing.T) {
	cfg := Default()
	cfg.DataDir, cfg.NodeName, cfg.KubeletArgs = "x", "N", []string{"a=1", "b=2"}
	cfg.NodeIP = netip.MustParseAddr("192.0.2.10")
	err := cfg.Settle(t.Context(), slog.New(slog.DiscardHandler))
	for _, want := range []string{"--data-dir", "--node-name", "--kubelet-arg a", "--kubelet-arg b"} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v: lacks %s", err, want)
		}
	}
}
