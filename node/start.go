package node

import (
	"context"
	"slices"
	"time"

	"github.com/mootkube/moot/node/control"
	"github.com/mootkube/moot/node/datadir"
	"github.com/mootkube/moot/node/health"
	"github.com/mootkube/moot/node/pki"
	"github.com/mootkube/moot/sched"
)

// How long a component may take to stop before the daemon abandons it.
const (
	quickStop = 5 * time.Second
	dnsStop   = 7 * time.Second // CoreDNS gives running queries 5 seconds
	slowStop  = 30 * time.Second
)

// Names of the components that a node can run without for a while.
const (
	networkName = "pod network"
	dnsName     = "DNS"
	kubeletName = "kubelet"

	announceName = "addresses of Services"
	untaintName  = "shutdown taint"
)

// startAll creates all components and starts them in the order that ARCHITECTURE.md describes.
func (n *Node) startAll(ctx context.Context, s *stack, keys *pki.Bundle, r *replica, m *datadir.Membership) error {
	exits := sched.CatchExits()
	etcdComponent, err := n.etcdComponent(r.db)
	if err != nil {
		return err
	}
	apiComponent, nodePorts, err := n.apiComponent(keys, r, m)
	if err != nil {
		return err
	}
	leaderComponent, err := n.leaderComponent(keys, exits, r, nodePorts)
	if err != nil {
		return err
	}
	runtimeComponent, err := n.runtimeComponent(ctx, r)
	if err != nil {
		return err
	}
	fenceComponent, oncePods, err := n.fenceComponent(keys, r.once)
	if err != nil {
		return err
	}
	kubeletComponent, err := n.kubeletComponent(keys, r.agent, oncePods.Admit, r.once.locks.Frozen)
	if err != nil {
		return err
	}
	networkComponent, pods, err := n.networkComponent(keys, r, m)
	if err != nil {
		return err
	}
	proxyComponent, serving, err := n.proxyComponent(keys, r.agent)
	if err != nil {
		return err
	}
	policyComponent, warnPolicies, err := n.policyComponent(keys, serving)
	if err != nil {
		return err
	}
	portsComponent, err := n.portsComponent(keys)
	if err != nil {
		return err
	}
	announceComponent, err := n.announceComponent(keys, r.agent)
	if err != nil {
		return err
	}
	volumeComponent, err := n.volumeComponent(keys)
	if err != nil {
		return err
	}
	roleComponent, err := n.roleComponent(keys)
	if err != nil {
		return err
	}
	untaintComponent, err := n.untaintComponent(keys)
	if err != nil {
		return err
	}
	admin, err := adminClient(keys)
	if err != nil {
		return err
	}
	rotation, err := n.rotation(r, m, admin)
	if err != nil {
		return err
	}
	served := m.Kubernetes
	n.board.setInspect(func(s *control.Status) []health.Condition {
		s.Encryption, s.RunOnce = pods.encrypted(), new(oncePods.Status())
		return slices.Concat(n.inspect(s, r), pods.conditions(),
			health.Each(health.PoliciesNotEnforced, warnPolicies()), health.Each(health.RestartNeeded, n.warnKubernetes(served, m)))
	})
	cluster, afterCopy := []component{n.gossipComponent(r, m), n.primaryComponent(r)}, []component{etcdComponent}
	if !m.Complete { // otherwise the run lease is renewed before the replica has caught up
		cluster, afterCopy = cluster[:1], []component{cluster[1], etcdComponent}
	}
	for _, together := range [][]component{
		{n.statusComponent(), n.addressComponent(), n.storeComponent(r)},
		{n.removedComponent(r)},
		cluster,
		afterCopy,
		{apiComponent, runtimeComponent, rotationComponent(rotation), n.certificateComponent(m), n.registerComponent(r, m)},
		{n.objectsComponent(keys), n.fenceProcessComponent(), fenceComponent},
	} {
		if err := s.start(ctx, together...); err != nil {
			return err
		}
	}
	n.control.Open(n.controls(keys, r, m, rotation))
	conflicts, orphans := n.mergeComponents(r, admin)
	// The pod network needs the kubelet to register the Node and the controllers to assign its pod
	// CIDR, so these components become ready together.
	if err := s.start(ctx, leaderComponent, n.healthComponent(r, admin, keys.Admin), conflicts, orphans, proxyComponent, policyComponent, portsComponent, networkComponent, n.dnsComponent(keys, r.agent, pods), volumeComponent, roleComponent, kubeletComponent); err != nil {
		return err
	}
	return s.start(ctx, announceComponent, untaintComponent)
}
