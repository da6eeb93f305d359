package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/mootkube/moot/gossip"
	"github.com/mootkube/moot/gossip/wake"
	"github.com/mootkube/moot/node/api"
	"github.com/mootkube/moot/node/datadir"
	"github.com/mootkube/moot/node/join"
	"github.com/mootkube/moot/node/pki"
	"github.com/mootkube/moot/node/version"
)

// How long a joining machine retries a member that does not answer, and the delay between attempts.
const (
	joinWithin = 5 * time.Minute
	joinRetry  = 2 * time.Second
)

// ErrLeft means that this node left its cluster. It neither rejoins by itself nor starts a new
// cluster from the old state.
var ErrLeft = errors.New("this node has left its cluster and stays stopped; to use the machine again, run moot reset and then moot up (with --join to join a cluster)")

// NoLongerMember reports whether err means that the node left its cluster or was removed.
// Restarting the daemon does not help then.
func NoLongerMember(err error) bool { return errors.Is(err, ErrLeft) || isRemoved(err) }

// enterCluster loads this node's membership. If there is none, it joins the cluster at --join or
// creates a new cluster.
func (n *Node) enterCluster(ctx context.Context) (*datadir.Membership, error) {
	m, err := datadir.LoadMembership(n.cfg.DataDir)
	switch {
	case err != nil:
		return nil, err
	case m != nil && m.Left:
		if m.Secret { // the daemon may have been killed before it deleted them
			return nil, errors.Join(ErrLeft, n.cfg.DeleteSecrets())
		}
		return nil, ErrLeft
	case m == nil && n.cfg.Join == "":
		if cluster, err := pki.ClusterID(n.cfg.PKIDir()); err != nil || cluster != "" {
			return nil, errors.Join(err, fmt.Errorf("%s holds the keys of a cluster that this machine did not finish joining; start it with --join again, or remove the directory to create a new cluster", n.cfg.DataDir))
		}
		if _, err := os.Lstat(n.cfg.StoreDir()); err == nil {
			return nil, fmt.Errorf("%s holds the state of a cluster, but the membership file is missing (%s); restore that file, or run moot reset to start over", n.cfg.DataDir, datadir.MembershipFile(n.cfg.DataDir))
		}
		if err := n.cfg.CompleteNodeIPs(); err != nil {
			return nil, err
		}
		m = n.cfg.NewMembership(datadir.FirstNumber)
		m.Complete, n.newCluster, n.newMember = true, true, true
		return m, datadir.SaveMembership(n.cfg.DataDir, m)
	case m == nil:
		if m, err = n.join(ctx); err != nil {
			return nil, err
		}
		n.newMember = true
	case n.cfg.Join != "":
		n.log.Info("this node is a member already; it also looks for the other members at --join", "name", m.Name, "join", n.cfg.Join)
	}
	if err := n.cfg.Adopt(m); err != nil {
		return nil, err
	}
	if m.Kubernetes > api.Minor() {
		return nil, fmt.Errorf("the cluster serves Kubernetes 1.%d and this version of moot has 1.%d; install the newer one", m.Kubernetes, api.Minor())
	}
	if err := errors.Join(n.cfg.ValidateCIDRs()...); err != nil {
		return nil, fmt.Errorf("use the cluster's networks: %w", err)
	}
	if err := n.cfg.CompleteNodeIPs(); err != nil {
		return nil, err
	}
	return m, nil
}

// join asks a member to admit this machine, and saves the keys and settings that it receives.
func (n *Node) join(ctx context.Context) (*datadir.Membership, error) {
	if _, err := os.Stat(n.cfg.StoreDir()); err == nil {
		return nil, fmt.Errorf("--join %s: %s already holds another cluster; remove the directory to discard that cluster, or use another --data-dir", n.cfg.Join, n.cfg.DataDir)
	}
	token, err := join.ParseToken(n.cfg.Token)
	if err != nil {
		return nil, fmt.Errorf("--token: %w", err)
	}
	machine, err := join.Machine(n.cfg.DataDir)
	if err != nil {
		return nil, err
	}
	cluster, err := pki.ClusterID(n.cfg.PKIDir()) // set after an interrupted join or a restore
	if err != nil {
		return nil, err
	}
	dialer := join.Dialer{Token: token, Request: join.Request{
		Name: n.cfg.NodeName, Machine: machine, Address: n.cfg.PeerAddr(), Version: version.Moot, Cluster: cluster,
		Kubernetes: api.Minor(), RunOnce: true, Capability: gossip.CurrentCapability,
	}}
	began := time.Now()
	grant, err := n.requestJoin(ctx, &dialer)
	if err != nil {
		return nil, err
	}
	// The cluster's settings replace this node's defaults.
	given := n.cfg
	n.cfg.ClusterCIDR, n.cfg.ServiceCIDR, n.cfg.ClusterDomain = grant.Settings.ClusterCIDR, grant.Settings.ServiceCIDR, grant.Settings.ClusterDomain
	m := n.cfg.NewMembership(grant.Number)
	m.Kubernetes = cmp.Or(grant.Settings.Kubernetes, join.FirstKubernetes)
	for _, peer := range grant.Peers {
		m.Seeds = append(m.Seeds, peer.String())
	}
	if err := given.Adopt(m); err != nil {
		return nil, err
	}
	if err := pki.Import(n.cfg.PKIDir(), grant.Material); err != nil {
		return nil, err
	}
	if err := datadir.SaveMembership(n.cfg.DataDir, m); err != nil {
		return nil, err
	}
	n.componentReady("admitted", time.Since(began))
	return m, nil
}

// requestJoin sends the join request and retries temporary errors for joinWithin, because machines
// that are provisioned together start at the same time.
func (n *Node) requestJoin(ctx context.Context, dialer *join.Dialer) (*join.Grant, error) {
	deadline := time.Now().Add(joinWithin)
	for logged := false; ; logged = true {
		grant, err := dialer.Do(ctx, n.cfg.Join)
		if err == nil || !join.Temporary(err) || ctx.Err() != nil || time.Now().After(deadline) {
			return grant, err
		}
		if !logged {
			n.progress(Progress{Name: "waiting to join", Notes: []string{err.Error(), "trying again for " + joinWithin.String()}})
		}
		if !wake.Sleep(ctx, joinRetry) {
			return nil, ctx.Err()
		}
	}
}
