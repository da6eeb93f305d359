package node

import (
	"context"
	"maps"
	"net/netip"
	"path/filepath"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"github.com/mootkube/moot/gossip"
	"github.com/mootkube/moot/node/dns"
	"github.com/mootkube/moot/node/net/proxy"
	"github.com/mootkube/moot/node/pki"
	"github.com/mootkube/moot/node/upstreamlog"
)

// dnsComponent runs the DNS server and restarts it when its listen addresses change.
func (n *Node) dnsComponent(keys *pki.Bundle, agent *gossip.Agent, pods podNetwork) component {
	return component{name: dnsName, stopWithin: dnsStop, run: orReady(n.apiOnly, func(ctx context.Context, ready func()) error {
		addresses := newAddressHealth(agent, pods.networks)
		var watch sync.WaitGroup
		defer watch.Wait()
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		watch.Go(func() { addresses.follow(ctx) })
		var listen []netip.Addr
		select {
		case listen = <-pods.gateways:
		case <-ctx.Done():
			return nil
		}
		for ctx.Err() == nil {
			serving, end := context.WithCancel(ctx)
			var group errgroup.Group
			group.Go(func() error {
				defer end()
				return n.serveDNS(serving, keys, listen, addresses.of, ready)
			})
			select {
			case listen = <-pods.gateways:
				end()
			case <-serving.Done():
			}
			if err := group.Wait(); err != nil {
				return err
			}
		}
		return nil
	})}
}

func (n *Node) serveDNS(ctx context.Context, keys *pki.Bundle, listen []netip.Addr, suspicion func(netip.Addr) int, ready func()) error {
	cfg := dns.DefaultConfig()
	cfg.Listen, cfg.Service, cfg.Suspicion = listen, n.cfg.DNSServiceIPs(), suspicion
	cfg.NodeName, cfg.Domain, cfg.Kubeconfig, cfg.Log = n.cfg.NodeName, n.cfg.ClusterDomain, keys.DNS, n.log
	cfg.StateDir = filepath.Join(n.cfg.DataDir, "dns")
	cfg.RestoreKlog = func() { upstreamlog.Redirect(n.log) }
	// If another program uses the DNS port, go on without DNS so that the API still starts.
	cfg.Idle = func(err error) {
		n.board.setDegraded(dnsName, err.Error())
		ready()
	}
	server, err := dns.New(cfg)
	if err != nil {
		return err
	}
	return server.Run(ctx, func() {
		n.board.setDegraded(dnsName, "")
		ready()
		if err := n.services.SetServing(dnsService(), true); err != nil {
			n.log.Warn("cannot use the local DNS server; queries go to other nodes for now", "err", err)
		}
	})
}

// addressHealth maps a node or pod address to the health of its node, as this node sees it. DNS
// uses it to leave suspect and dead nodes out of answers.
type addressHealth struct {
	agent    *gossip.Agent
	networks func() map[string][]netip.Prefix
	members  atomic.Pointer[map[string]proxy.Reachability]
}

func newAddressHealth(agent *gossip.Agent, networks func() map[string][]netip.Prefix) *addressHealth {
	return &addressHealth{agent: agent, networks: networks}
}

// follow tracks membership changes until ctx ends.
func (d *addressHealth) follow(ctx context.Context) {
	changed, cancel := d.agent.Subscribe()
	defer cancel()
	for {
		members := unreachableMembers(d.agent.Members())
		maps.DeleteFunc(members, func(_ string, r proxy.Reachability) bool { return r == proxy.Stalled }) // its pods answer
		d.members.Store(&members)
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

// of returns the suspicion level of the node that owns addr: 0 if the node is healthy.
func (d *addressHealth) of(addr netip.Addr) int {
	members := d.members.Load()
	if members == nil || len(*members) == 0 {
		return 0
	}
	return int(suspicionOf(addr, *members, d.networks()))
}

// suspicionOf searches the networks of the suspect and dead members, which are few. It returns 0
// for any other address.
func suspicionOf(addr netip.Addr, members map[string]proxy.Reachability, networks map[string][]netip.Prefix) proxy.Reachability {
	for name, level := range members {
		for _, network := range networks[name] {
			if network.Contains(addr) {
				return level
			}
		}
	}
	return 0
}
