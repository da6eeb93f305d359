package node

import (
	"context"
	"fmt"
	"net/netip"

	utilnet "k8s.io/apimachinery/pkg/util/net"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/clientcmd"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/node/api"
	"github.com/mootkube/moot/node/datadir"
	"github.com/mootkube/moot/node/pki"
)

// apiComponent runs the Kubernetes API server. It also returns the server's NodePort range.
func (n *Node) apiComponent(keys *pki.Bundle, r *replica, m *datadir.Membership) (component, utilnet.PortRange, error) {
	cfg := api.DefaultConfig()
	cfg.Log = n.log
	cfg.EtcdSocket = n.cfg.EtcdSocket()
	cfg.NodeIP, cfg.Port = n.cfg.NodeIP, n.cfg.APIPort
	cfg.ServiceCIDRs, cfg.ClusterDomain = n.cfg.ServiceCIDR.All(), n.cfg.ClusterDomain
	cfg.BothFamilies = len(n.cfg.NodeIPs()) > 1
	cfg.PKI, cfg.Args, cfg.Minor = keys, n.cfg.APIServerArgs, m.Kubernetes
	cfg.Cluster, cfg.Revision = keys.Cluster, r.db.Revision
	cfg.InSharedHistory = r.db.InSharedHistory
	cfg.Past = func(key string) []byte { return r.db.TombstoneVector([]byte(key)).Append(nil) }
	cfg.Leads = func() bool { return leads(r.agent) }
	cfg.Leader = func() (netip.AddrPort, bool) {
		leader, ok := r.agent.Leader()
		return leader.API, ok && !leader.Self && leader.API.IsValid()
	}
	cfg.Paths, cfg.Filter, cfg.Primary = n.control.APIPaths(), n.removed.Filter, r.once.confirm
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

func adminClient(keys *pki.Bundle) (kubernetes.Interface, error) {
	rest, err := clientcmd.BuildConfigFromFlags("", keys.Admin)
	if err != nil {
		return nil, fmt.Errorf("load administrator's kubeconfig: %w", err)
	}
	rest.QPS = -1 // the API server is in the same process
	client, err := kubernetes.NewForConfig(rest)
	if err != nil {
		return nil, fmt.Errorf("create administrator's client: %w", err)
	}
	return client, nil
}
