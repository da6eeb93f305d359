package sched

import (
	"net/netip"
	"testing"

	"github.com/mootkube/moot/sched/nodes"
)

func goodConfig() Config {
	cfg := DefaultConfig()
	cfg.Tenure, cfg.StateDir = 1, "/run/x"
	cfg.Controllers, cfg.Scheduler, cfg.Leader = "/c", "/s", "/l"
	cfg.CACert, cfg.CAKey, cfg.ServiceAccountKey = "/a", "/b", "/k"
	cfg.APIServers = func() []netip.AddrPort { return nil }
	return cfg
}

func TestConfigValidate(t *testing.T) {
	cfg := goodConfig()
	if err := cfg.Validate(); err != nil {
		t.Fatal(err)
	}
	for name, spoil := range map[string]func(*Config){
		"no tenure":        func(c *Config) { c.Tenure = 0 },
		"tenure too large": func(c *Config) { c.Tenure = maxTenure + 1 },
		"relative path":    func(c *Config) { c.Scheduler = "s" },
		"no list":          func(c *Config) { c.APIServers = nil },
		"grace":            func(c *Config) { c.NodeGrace = 0 },
		"no name":          func(c *Config) { c.Nodes = func() []nodes.Health { return nil } },
		"stall grace":      func(c *Config) { c.StallGrace = -1 },
		"pause":            func(c *Config) { c.MaxPause = c.NodeGrace },
		"bound":            func(c *Config) { c.StopWithin = 0 },
		"logger":           func(c *Config) { c.Log = nil },
	} {
		cfg := goodConfig()
		spoil(&cfg)
		if cfg.Validate() == nil {
			t.Errorf("%s: accepted", name)
		}
	}
}

func TestLeaderTakesOverNodeHealth(t *testing.T) {
	cfg := goodConfig()
	cfg.Nodes, cfg.Node = func() []nodes.Health { return nil }, "a"
	options, taken, err := cfg.controllerOptions("")
	if err != nil {
		t.Fatal(err)
	}
	if grace := options.NodeLifecycleController.NodeMonitorGracePeriod.Duration; taken.KubeletGrace != cfg.NodeGrace || !taken.Evicts || grace != nodes.Never {
		t.Errorf("taken over from upstream: %+v, which waits for %s", taken, grace)
	}
}
