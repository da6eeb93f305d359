package gossip_test

import (
	"context"
	"net"
	"net/netip"
	"sync/atomic"
	"testing"
	"time"

	"github.com/mootkube/moot/gossip"
	"github.com/mootkube/moot/gossip/simulate"
)

// move changes the address of a stopped node.
func move(n *simulate.Node, to string) {
	n.Addr = netip.AddrPortFrom(netip.MustParseAddr(to), simulate.Port)
}

// All nodes are switched off and restart with new addresses, as after a move to another building.
func TestClusterMoves(t *testing.T) {
	inBubble(t, 3, func(t *testing.T, c *simulate.Cluster) {
		start(t, c)
		writeMemberRecords(t, c.Nodes[0], c.Nodes...)
		await(t, 5*time.Second, "replicas are equal", func() bool { return equal(c.Nodes) })
		if err := c.StopAll(); err != nil {
			t.Fatal(err)
		}
		for i, n := range c.Nodes {
			move(n, []string{"10.2.0.1", "10.2.0.2", "10.2.0.3"}[i])
		}
		// All nodes, including the first, get the first node's address as a seed.
		for _, n := range c.Nodes {
			if err := n.Start(c.Nodes[0].Addr); err != nil {
				t.Fatal(err)
			}
		}
		await(t, 10*time.Second, "cluster forms", func() bool { return oneCluster(c.Nodes) })
	})
}

// aliased is a network in which one node also answers at a second address that it does not
// advertise.
type aliased struct {
	gossip.Network
	alias, to netip.AddrPort
	dialed    *atomic.Int32
}

func (n aliased) Open(e gossip.Endpoint) (gossip.Port, error) {
	p, err := n.Network.Open(e)
	return aliasedPort{p, n}, err
}

type aliasedPort struct {
	gossip.Port
	net aliased
}

func (p aliasedPort) Dial(ctx context.Context, to netip.AddrPort, name, protocol string) (net.Conn, string, error) {
	if to == p.net.alias {
		p.net.dialed.Add(1)
		to = p.net.to
	}
	return p.Port.Dial(ctx, to, name, protocol)
}

// A seed causes almost no traffic while the cluster is connected, even if its member is known by
// another address.
func TestSeedOfAConnectedMember(t *testing.T) {
	inBubble(t, 3, func(t *testing.T, c *simulate.Cluster) {
		n := aliased{Network: c.Net, alias: netip.MustParseAddrPort("10.3.0.1:7443"), to: c.Nodes[0].Addr, dialed: new(atomic.Int32)}
		c.Config = func(cfg *gossip.Config) { cfg.Network = n }
		for _, node := range c.Nodes {
			if err := node.Start(n.alias); err != nil {
				t.Fatal(err)
			}
		}
		await(t, 10*time.Second, "cluster forms", func() bool { return oneCluster(c.Nodes) })
		simulate.Pass(10 * time.Second)
		before := n.dialed.Load()
		simulate.Pass(10 * time.Minute)
		if dials := n.dialed.Load() - before; dials > 3*11 {
			t.Errorf("three members dialed the address %d times within ten minutes", dials)
		}
		if !oneCluster(c.Nodes) {
			t.Errorf("n1 sees %s", states(c.Nodes[0]))
		}
	})
}
