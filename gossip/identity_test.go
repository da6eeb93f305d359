package gossip_test

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/mootkube/moot/gossip"
	"github.com/mootkube/moot/gossip/simulate"
)

func TestOtherMajorVersionIsRefused(t *testing.T) {
	inBubble(t, 3, func(t *testing.T, c *simulate.Cluster) {
		c.Config = func(cfg *gossip.Config) {
			if cfg.Name == "n3" {
				cfg.Version = "v2.1.0"
			}
		}
		if err := c.StartAll(); err != nil {
			t.Fatal(err)
		}
		err := <-c.Nodes[2].Done()
		if !errors.Is(err, gossip.ErrRefused) || !strings.Contains(err.Error(), "v1.0.0") {
			t.Errorf("run ended with %v", err)
		}
		c.Nodes[2].Agent = nil
		await(t, 5*time.Second, "the other nodes form a cluster", func() bool { return oneCluster(c.Nodes[:2]) })
		if got := states(c.Nodes[0]); got != "n1=alive n2=alive" {
			t.Errorf("n1 sees %s", got)
		}
	})
}

func TestYoungerMemberWithTheSameNameIsRefused(t *testing.T) {
	inBubble(t, 3, func(t *testing.T, c *simulate.Cluster) {
		start(t, c)
		twin := c.Add()
		twin.Name = "n2"
		if err := twin.Start(c.Nodes[0].Addr); err != nil {
			t.Fatal(err)
		}
		err := <-twin.Done()
		if !errors.Is(err, gossip.ErrRefused) || !strings.Contains(err.Error(), "n2") {
			t.Errorf("run ended with %v", err)
		}
		twin.Agent = nil
		simulate.Pass(5 * time.Second)
		if !oneCluster(running(c)) {
			t.Errorf("n1 sees %s", states(c.Nodes[0]))
		}
	})
}

func TestNodeMovesToAnotherAddress(t *testing.T) {
	inBubble(t, 3, func(t *testing.T, c *simulate.Cluster) {
		start(t, c)
		n3 := c.Nodes[2]
		if err := n3.Crash(); err != nil {
			t.Fatal(err)
		}
		moved := c.Add()
		moved.Name, moved.Number, moved.Replica = n3.Name, n3.Number, n3.Replica
		if err := moved.Start(c.Nodes[0].Addr); err != nil {
			t.Fatal(err)
		}
		await(t, 30*time.Second, "the node is known at its new address", func() bool {
			return oneCluster([]*simulate.Node{c.Nodes[0], c.Nodes[1], moved})
		})
	})
}

func TestKeysRotate(t *testing.T) {
	inBubble(t, 3, func(t *testing.T, c *simulate.Cluster) {
		start(t, c)
		old, fresh := make([]byte, 32), []byte(strings.Repeat("k", 32))
		for _, keys := range [][][]byte{{old, fresh}, {fresh, old}, {fresh}} {
			for _, n := range c.Nodes {
				if err := n.Agent.SetKeys(keys); err != nil {
					t.Fatal(err)
				}
				simulate.Pass(time.Second)
			}
		}
		simulate.Pass(30 * time.Second)
		for _, n := range c.Nodes {
			if !oneCluster(c.Nodes) {
				t.Errorf("%s sees %s", n.Name, states(n))
			}
		}
		if err := c.Nodes[0].Agent.SetKeys([][]byte{{1}}); err == nil {
			t.Error("a short key was accepted")
		}
	})
}
