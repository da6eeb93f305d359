package config

import (
	"net/netip"
	"testing"

	"github.com/mootkube/moot/node/datadir"
	"github.com/mootkube/moot/node/join"
)

func TestKeepLegacyValues(t *testing.T) {
	four, six := netip.MustParsePrefix("10.42.0.0/16"), netip.MustParsePrefix("fd42::/56")
	for written, joined := range map[string]string{"007": "7", "1e3": "1000", "on": "true", "n1": "n1"} {
		cfg := Default()
		cfg.DataDir, cfg.NodeIP = t.TempDir(), netip.MustParseAddr("192.0.2.10")
		cfg.NodeName, cfg.ClusterCIDR = joined, join.Networks{First: six}
		cfg.ServiceCIDR = join.Networks{First: netip.MustParsePrefix("fd43::/112")}
		m := cfg.NewMembership(datadir.FirstNumber)
		if err := datadir.SaveMembership(cfg.DataDir, m); err != nil {
			t.Fatal(err)
		}
		cfg.NodeName, cfg.ClusterCIDR = written, join.Networks{First: four, Second: six}
		if err := cfg.Complete(); err != nil {
			t.Fatal(err)
		}
		if err := cfg.Adopt(m); err != nil || cfg.NodeName != joined {
			t.Errorf("%s, which joined as %s, is %s: %v", written, joined, cfg.NodeName, err)
		}
	}
}
