package node

import (
	"errors"
	"log/slog"
	"net/netip"
	"os"
	"strings"
	"testing"

	"github.com/mootkube/moot/node/config"
	"github.com/mootkube/moot/node/datadir"
	"github.com/mootkube/moot/node/join"
)

func memberConfig(t *testing.T) config.Config {
	t.Helper()
	cfg := config.Default()
	cfg.DataDir, cfg.NodeName, cfg.NodeIP = t.TempDir(), "n1", netip.MustParseAddr("192.0.2.10")
	return cfg
}

func newTestNode(cfg config.Config) *Node {
	return &Node{cfg: cfg, log: slog.New(slog.DiscardHandler), progress: func(Progress) {}}
}

func TestFirstNodeCreatesCluster(t *testing.T) {
	cfg := memberConfig(t)
	cfg.ClusterDomain = "shop.example"
	n := newTestNode(cfg)
	m, err := n.enterCluster(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if m.Number != datadir.FirstNumber || !m.Complete || !n.newCluster {
		t.Errorf("membership %+v, newCluster %v", m, n.newCluster)
	}
	// The next start restores all settings without any flags.
	cfg.ClusterDomain = config.Default().ClusterDomain
	n = newTestNode(cfg)
	if m, err = n.enterCluster(t.Context()); err != nil || n.newCluster {
		t.Fatalf("second start: %v, newCluster %v", err, n.newCluster)
	}
	if n.cfg.ClusterDomain != "shop.example" || m.ClusterDomain != "shop.example" {
		t.Errorf("the cluster's domain became %s", n.cfg.ClusterDomain)
	}
}

func TestClusterSettingsCannotBeChanged(t *testing.T) {
	cfg := memberConfig(t)
	if _, err := newTestNode(cfg).enterCluster(t.Context()); err != nil {
		t.Fatal(err)
	}
	for flag, change := range map[string]func(*config.Config){
		"--cluster-cidr":   func(c *config.Config) { c.ClusterCIDR = join.Networks{First: netip.MustParsePrefix("10.99.0.0/16")} },
		"--service-cidr":   func(c *config.Config) { c.ServiceCIDR = join.Networks{First: netip.MustParsePrefix("10.98.0.0/16")} },
		"--cluster-domain": func(c *config.Config) { c.ClusterDomain = "other.example" },
		"--node-name":      func(c *config.Config) { c.NodeName = "n2" },
	} {
		changed := cfg
		change(&changed)
		if _, err := newTestNode(changed).enterCluster(t.Context()); err == nil || !strings.Contains(err.Error(), flag) {
			t.Errorf("%s: %v", flag, err)
		}
	}
}

func TestMemberKeepsItsName(t *testing.T) {
	cfg := memberConfig(t)
	if _, err := newTestNode(cfg).enterCluster(t.Context()); err != nil {
		t.Fatal(err)
	}
	cfg.NodeName = "" // the host name may have changed
	if err := cfg.Complete(); err != nil || cfg.NodeName != "n1" {
		t.Errorf("name %q, %v", cfg.NodeName, err)
	}
}

func TestNodeThatLeftDoesNotStart(t *testing.T) {
	cfg := memberConfig(t)
	m := cfg.NewMembership(datadir.FirstNumber)
	if err := datadir.SaveMembership(cfg.DataDir, m); err != nil || cfg.HasLeft() {
		t.Fatalf("HasLeft before leaving: %v, %v", cfg.HasLeft(), err)
	}
	m.Left = true
	if err := datadir.SaveMembership(cfg.DataDir, m); err != nil || !cfg.HasLeft() {
		t.Fatalf("HasLeft is false after leaving: %v", err)
	}
	if _, err := newTestNode(cfg).enterCluster(t.Context()); !errors.Is(err, ErrLeft) {
		t.Errorf("got %v, want ErrLeft", err)
	}
}

// The store exists, but the membership file is lost.
func TestNoClusterIsFoundedOverAnOldOne(t *testing.T) {
	cfg := memberConfig(t)
	if err := os.Mkdir(cfg.StoreDir(), 0o700); err != nil {
		t.Fatal(err)
	}
	if _, err := newTestNode(cfg).enterCluster(t.Context()); err == nil || !strings.Contains(err.Error(), "moot reset") {
		t.Errorf("got %v", err)
	}
	if datadir.IsMember(cfg.DataDir) {
		t.Error("a cluster was created")
	}
}

func TestJoinRejectsExistingCluster(t *testing.T) {
	cfg := memberConfig(t)
	if err := os.Mkdir(cfg.StoreDir(), 0o700); err != nil {
		t.Fatal(err)
	}
	cfg.Join, cfg.Token = "192.0.2.1:7443", "x"
	if _, err := newTestNode(cfg).enterCluster(t.Context()); err == nil || !strings.Contains(err.Error(), "already holds another cluster") {
		t.Errorf("got %v", err)
	}
}
