package config

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"strings"
	"testing"

	"github.com/mootkube/moot/node/join"
	"github.com/mootkube/moot/node/kubelet"
	"github.com/mootkube/moot/node/net/ports"
	"github.com/mootkube/moot/sched/loadbalancer"
)

func TestValidate(t *testing.T) {
	local := netip.MustParseAddr("127.0.0.1")
	tests := []struct {
		name   string
		change func(*Config)
		want   string // substring of the error
	}{
		{"relative data dir", func(c *Config) { c.DataDir = "x" }, "--data-dir"},
		{"node name", func(c *Config) { c.NodeName = "Not A Name" }, "--node-name"},
		{"node name too long for a label", func(c *Config) { c.NodeName = strings.Repeat("n", 64) }, "no more than 63 characters"},
		{"loopback node address", func(c *Config) { c.NodeIP = local }, "--node-ip"},
		{"address of another machine", func(c *Config) { c.NodeIP = netip.MustParseAddr("192.0.2.77") }, "no interface"},
		{"host bits", func(c *Config) { c.ClusterCIDR = join.Networks{First: netip.MustParsePrefix("10.42.0.1/16")} }, "did you mean 10.42.0.0/16"},
		{"overlap", func(c *Config) { c.ServiceCIDR = join.Networks{First: netip.MustParsePrefix("10.42.0.0/20")} }, "overlap"},
		{"too small", func(c *Config) { c.ServiceCIDR = join.Networks{First: netip.MustParsePrefix("10.43.0.0/30")} }, "too small"},
		{"two of one family", func(c *Config) { c.ClusterCIDR.Second = netip.MustParsePrefix("10.44.0.0/16") }, "must be IPv4 and the other IPv6"},
		{"pods of two families, Services of one", func(c *Config) { c.ClusterCIDR.Second = netip.MustParsePrefix("fd42::/48") }, "same address families"},
		{"families in another order", func(c *Config) {
			c.ClusterCIDR.Second = netip.MustParsePrefix("fd42::/48")
			c.ServiceCIDR = networks("fd43::/112,10.43.0.0/16")
		}, "in the same order"},
		{"IPv6 Services too many", func(c *Config) {
			c.ClusterCIDR, c.ServiceCIDR = networks("10.42.0.0/16,fd42::/48"), networks("10.43.0.0/16,fd43::/64")
		}, "/108 or smaller"},
		{"IPv6 pods for too few nodes", func(c *Config) {
			c.ClusterCIDR, c.ServiceCIDR = networks("10.42.0.0/16,fd42::/64"), networks("10.43.0.0/16,fd43::/112")
		}, "/62 or larger"},
		{"overlap in IPv6", func(c *Config) {
			c.ClusterCIDR, c.ServiceCIDR = networks("10.42.0.0/16,fd42::/48"), networks("10.43.0.0/16,fd42::/112")
		}, "overlap"},
		{"two addresses of one family", func(c *Config) {
			c.NodeIP, c.NodeIP2 = netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("192.0.2.2")
		}, "must be IPv4 and the other IPv6"},
		{"a pool and another controller", func(c *Config) {
			c.LoadBalancer, c.LoadBalancerPool = ports.None, pool("192.0.2.50")
		}, "conflicts with --load-balancer none"},
		{"a pool among the pods", func(c *Config) { c.LoadBalancerPool = pool("10.42.7.1-10.42.7.9") }, "--cluster-cidr 10.42.0.0/16 overlap"},
		{"port", func(c *Config) { c.APIPort = 70000 }, "--api-port"},
		{"a runtime over TCP", func(c *Config) { c.RuntimeEndpoint = "tcp://127.0.0.1:2375" }, "must be a unix socket"},
		{"the daemon's own runtime", func(c *Config) { c.RuntimeEndpoint = "unix:///run/moot/containerd.sock" }, "omit the setting"},
		{"driver", func(c *Config) { c.CgroupDriver = "none" }, "--cgroup-driver"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			cfg := Default()
			cfg.NodeName = "n1"
			test.change(&cfg)
			err := cfg.Validate()
			if err == nil || !strings.Contains(err.Error(), test.want) {
				t.Errorf("error %v, want one with %q", err, test.want)
			}
		})
	}
}

func TestLoadBalancerOfACloud(t *testing.T) {
	for _, test := range []struct {
		mode  ports.Mode
		cloud kubelet.CloudProvider
		pool  string
		want  ports.Mode
	}{
		{ports.Auto, kubelet.NoCloud, "", ports.Nodes},
		{ports.Auto, kubelet.ExternalCloud, "", ports.None},
		{ports.Auto, kubelet.ExternalCloud, "192.0.2.50", ports.Nodes},
		{ports.Nodes, kubelet.ExternalCloud, "", ports.Nodes},
		{ports.None, kubelet.NoCloud, "", ports.None},
	} {
		cfg := Default()
		cfg.LoadBalancer, cfg.CloudProvider = test.mode, test.cloud
		if test.pool != "" {
			cfg.LoadBalancerPool = pool(test.pool)
		}
		if got := cfg.LoadBalancerMode(); got != test.want {
			t.Errorf("load-balancer %s, cloud-provider %s, pool %q: %s, want %s", test.mode, test.cloud, test.pool, got, test.want)
		}
	}
}

func pool(text string) loadbalancer.Pool {
	var p loadbalancer.Pool
	if err := p.Set(text); err != nil {
		panic(err)
	}
	return p
}

func networks(text string) join.Networks {
	n, err := join.ParseNetworks(text)
	if err != nil {
		panic(err)
	}
	return n
}

func TestDualStackAddresses(t *testing.T) {
	cfg := Default()
	cfg.ClusterCIDR, cfg.ServiceCIDR = networks("fd42::/48,10.42.0.0/16"), networks("fd43::/112,10.43.0.0/16")
	cfg.NodeIP, cfg.NodeIP2 = netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("2001:db8::1")
	if err := errors.Join(cfg.ValidateCIDRs()...); err != nil {
		t.Fatal(err)
	}
	if got := fmt.Sprint(cfg.NodeIPs()); got != "[2001:db8::1 192.0.2.1]" {
		t.Errorf("addresses %s, want those of the pods' first family first", got)
	}
	if got := fmt.Sprint(cfg.DNSServiceIPs(), cfg.SecondServiceIP()); got != "[fd43::a 10.43.0.10] [10.43.0.1]" {
		t.Errorf("Service addresses %s", got)
	}
	cfg.DataDir = t.TempDir()
	if err := cfg.CompleteNodeIPs(); err != nil || cfg.NodeIP2 != netip.MustParseAddr("2001:db8::1") {
		t.Errorf("explicitly configured addresses changed: %v, %v", cfg.NodeIPs(), err)
	}
	if got := cfg.savedNodeIPs(); fmt.Sprint(got) != fmt.Sprint(cfg.NodeIPs()) {
		t.Errorf("addresses %v were read back as %v", cfg.NodeIPs(), got)
	}
}

// A file that is overwritten in place may be empty after a power failure.
func TestSavedAddressesAreReplacedAtomically(t *testing.T) {
	cfg := Default()
	cfg.DataDir, cfg.NodeIP = t.TempDir(), netip.MustParseAddr("192.0.2.1")
	if err := cfg.SaveNodeIPs(cfg.NodeIPs()); err != nil {
		t.Fatal(err)
	}
	old := cfg.nodeIPFile() + ".old"
	if err := os.Link(cfg.nodeIPFile(), old); err != nil {
		t.Fatal(err)
	}
	for _, ip := range []string{"192.0.2.1", "192.0.2.2"} {
		cfg.NodeIP = netip.MustParseAddr(ip)
		if err := cfg.SaveNodeIPs(cfg.NodeIPs()); err != nil || fmt.Sprint(cfg.savedNodeIPs()) != "["+ip+"]" {
			t.Errorf("saved %v: %v", cfg.savedNodeIPs(), err)
		}
		if text, err := os.ReadFile(old); err != nil || string(text) != "192.0.2.1\n" {
			t.Errorf("the earlier file has %q: %v", text, err)
		}
	}
}

func TestDNSServiceIP(t *testing.T) {
	cfg := Default()
	if got, want := cfg.DNSServiceIPs()[0], netip.MustParseAddr("10.43.0.10"); got != want {
		t.Errorf("DNS address %s, want %s", got, want)
	}
}

func TestNodeIPIsNotTheClustersOwn(t *testing.T) {
	cfg := Default()
	for addr, want := range map[string]bool{
		"192.0.2.10": true,
		"10.42.0.1":  false, // the pod network's gateway, on lo and on every pod's interface
		"10.43.0.10": false,
		"127.0.0.1":  false,
		"fe80::1":    false,
	} {
		if got := cfg.MayBeNodeIP(netip.MustParseAddr(addr)); got != want {
			t.Errorf("%s may be the node's address: %v, want %v", addr, got, want)
		}
	}
}

// Configurations from before encryption may use its default port for something else.
func TestEncryptionPortMoves(t *testing.T) {
	for _, tt := range []struct{ port, overlay, want int }{
		{7443, 8472, 7444}, {7444, 8472, 7445}, {7443, 7444, 7445}, {7444, 7445, 7446}, {7445, 7444, 7446},
	} {
		cfg := Default()
		cfg.DataDir, cfg.Port, cfg.OverlayPort = t.TempDir(), tt.port, tt.overlay
		cfg.NodeName, cfg.NodeIP = "n1", netip.MustParseAddr("192.0.2.1")
		if err := cfg.Complete(); err != nil {
			t.Fatal(err)
		}
		if cfg.EncryptionPort != tt.want {
			t.Errorf("members' port %d, overlay's %d: encryption port %d, want %d", tt.port, tt.overlay, cfg.EncryptionPort, tt.want)
		}
	}
}
