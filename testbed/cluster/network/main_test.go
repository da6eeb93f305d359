// Package network tests that Services, DNS, address pools, firewalls and changing addresses work.
package network

import (
	"context"
	"testing"
	"time"

	"github.com/mootkube/moot/testbed/cluster"
	"github.com/mootkube/moot/testbed/harness"
)

func TestMain(m *testing.M) { cluster.Main(m) }

func TestServices(t *testing.T) {
	cluster.Quick(t, 3, func(ctx context.Context, b *harness.Bed) error {
		return Services(ctx, b, cluster.Size(20, 100), cluster.Size(300, 1200))
	})
}

func TestNames(t *testing.T) {
	cluster.Quick(t, 3, Names)
}

func TestPool(t *testing.T) {
	cluster.Full(t, harness.Options{Nodes: 3, Daemon: []string{"--load-balancer-pool=" + LoadBalancerPool}}, func(ctx context.Context, b *harness.Bed) error {
		return Pool(ctx, b, cluster.Rounds(), 2*time.Second)
	})
}

func TestPoolWithKubeProxy(t *testing.T) {
	cluster.Full(t, harness.Options{Nodes: 3, Daemon: []string{"--load-balancer-pool=" + LoadBalancerPool, "--service-proxy=nftables"}}, func(ctx context.Context, b *harness.Bed) error {
		return Pool(ctx, b, cluster.Rounds(), 2*time.Second)
	})
}

func TestNoEBPFIsLeft(t *testing.T) {
	cluster.Full(t, harness.Options{Nodes: 3, BPF: true}, LoadAllEBPF)
}

func TestAddresses(t *testing.T) {
	cluster.Full(t, harness.Options{Nodes: 3}, Addresses)
}

func TestHosts(t *testing.T) {
	cluster.Full(t, harness.Options{Nodes: 1}, Hosts)
}
