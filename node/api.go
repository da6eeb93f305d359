package node

import (
	"context"
	"net/netip"

	utilnet "k8s.io/apimachinery/pkg/util/net"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/node/api"
	"github.com/mootkube/moot/node/pki"
)

// apiComponent runs the Kubernetes API server. It also returns the server's NodePort range.
func (n *Node) apiComponent(keys *pki.Bundle, r *replica, m *membership) (component, utilnet.PortRange, error) {
	cfg := api.DefaultConfig()
	cfg.Log = n.log
	cfg.EtcdSocket = n.cfg.EtcdSocket()
	cfg.NodeIP, cfg.Port = n.cfg.NodeIP, n.cfg.APIPort
	cfg.ServiceCIDRs, cfg.ClusterDomain = n.cfg.ServiceCIDR.All(), n.cfg.ClusterDomain
	cfg.BothFamilies = len(n.cfg.nodeIPs()) > 1
	cfg.PKI, cfg.Args, cfg.Minor = keys, n.cfg.APIServerArgs, m.Kubernetes
	cfg.Cluster, cfg.Revision = keys.Cluster, r.db.Revision
	cfg.InSharedHistory = r.db.InSharedHistory
	cfg.Past = func(key string) []byte { return r.db.TombstoneVector([]byte(key)).Append(nil) }
	cfg.Leads = func() bool { return leads(r.agent) }
	cfg.Leader = func() (netip.AddrPort, bool) {
		leader, ok := r.agent.Leader()
		return leader.API, ok && !leader.Self && leader.API.IsValid()
	}
	cfg.Paths, cfg.Filter, cfg.Primary = n.apiPaths(), n.removed.filter, r.once.confirm
	cfg.CatchUp = func(ctx context.Context, _ crdt.Revision) {
		if err := r.agent.CatchUpShared(ctx); err != nil {
			n.log.Debug("could not catch up with the other members; the read may be stale", "err", err)
		}
	}
	server, err := api.New(cfg)
	if err != nil {
		return component{}, utilnet.PortRange{}, err
	}
	return component{name: "kubernetes API", stopWithin: slowStop, run: untilReady(server.Run, server.Ready())}, server.NodePorts(), nil
}
