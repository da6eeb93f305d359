package node

import (
	"context"
	"net/netip"
	"path/filepath"

	"golang.org/x/sync/errgroup"

	"github.com/mootkube/moot/gossip/wake"
	"github.com/mootkube/moot/node/datadir"
	"github.com/mootkube/moot/node/health"
	"github.com/mootkube/moot/node/join"
	"github.com/mootkube/moot/node/merge"
	mootnet "github.com/mootkube/moot/node/net"
	"github.com/mootkube/moot/node/pki"
)

// podNetwork is the state of the pod network that DNS and the status read.
type podNetwork struct {
	gateways <-chan []netip.Addr // addresses for DNS to listen on, sent whenever they change
	networks func() map[string][]netip.Prefix

	encrypted  func() *mootnet.Encrypted
	conditions func() []health.Condition
}

func (n *Node) networkComponent(keys *pki.Bundle, r *replica, m *datadir.Membership) (component, podNetwork, error) {
	cfg := mootnet.DefaultConfig()
	cfg.NodeName, cfg.NodeIPs, cfg.Log = n.cfg.NodeName, n.cfg.NodeIPs(), n.log
	cfg.ClusterCIDRs = n.cfg.ClusterCIDR.All()
	cfg.Mode, cfg.OverlayPort = n.cfg.Network, n.cfg.OverlayPort
	cfg.Kubeconfig = keys.Admin // it updates Nodes and evicts pods, which a kubelet may not do
	cfg.CNIDataDir, cfg.RuntimeConfDir, cfg.APIPort = filepath.Join(n.cfg.StateDir, "cni"), n.cfg.CNIConfDir(), n.cfg.APIPort
	if n.cfg.EnforcesPolicies() {
		cfg.PolicySocket = n.cfg.PolicySocket()
	}
	if n.cfg.ExternalRuntime() != "" { // an external runtime reads the shared CNI directory
		cfg.RuntimeConfDir = filepath.Dir(cfg.CNIConfFile)
	}
	cfg.Number = func() int {
		n.memberMu.Lock()
		defer n.memberMu.Unlock()
		return int(m.Number)
	}
	cfg.Replace = func(ctx context.Context, from, to []string) error {
		return merge.ReplacePodCIDRs(ctx, r.db, n.cfg.NodeName, from, to)
	}
	n.configureEncryption(&cfg, r)
	changed := wake.New()
	cfg.MembersChanged = changed
	agent, err := mootnet.New(cfg)
	if err != nil {
		return component{}, podNetwork{}, err
	}
	gateways := make(chan []netip.Addr, 1)
	return component{name: networkName, stopWithin: quickStop, run: orReady(n.apiOnly, func(ctx context.Context, ready func()) error {
		group, ctx := errgroup.WithContext(ctx)
		group.Go(func() error { return watchKeys(ctx, r.db, join.Members(), changed.Fire) })
		group.Go(func() error { return watchAnswering(ctx, r.agent, changed.Fire) })
		group.Go(func() error {
			return agent.Run(ctx, func(net mootnet.Network) {
				select {
				case <-gateways: // drop a stale value that DNS has not read
				default:
				}
				gateways <- net.Gateways
				ready()
			})
		})
		return group.Wait()
	})}, podNetwork{gateways: gateways, networks: agent.Networks, encrypted: agent.Encrypted, conditions: agent.Conditions}, nil
}
