package node

import (
	"net/netip"
	"testing"

	"github.com/mootkube/moot/node/join"
)

func TestKeepLegacyValues(t *testing.T) {
	four, six := netip.MustParsePrefix("10.42.0.0/16"), netip.MustParsePrefix("fd42::/56")
	for written, joined := range map[string]string{"007": "7", "1e3": "1000", "on": "true", "n1": "n1"} {
		cfg := memberConfig(t)
		cfg.NodeName, cfg.ClusterCIDR = joined, join.Networks{First: six}
		cfg.ServiceCIDR = join.Networks{First: netip.MustParsePrefix("fd43::/112")}
		if _, err := newTestNode(cfg).enterCluster(t.Context()); err != nil {
			t.Fatal(err)
		}
		cfg.NodeName, cfg.ClusterCIDR = written, join.Networks{First: four, Second: six}
		if err := cfg.Complete(); err != nil {
			t.Fatal(err)
		}
		if _, err := newTestNode(cfg).enterCluster(t.Context()); err != nil || cfg.NodeName != joined {
			t.Errorf("%s, which joined as %s, is %s: %v", written, joined, cfg.NodeName, err)
		}
	}
}
