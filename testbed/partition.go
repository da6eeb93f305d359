package testbed

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netns"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
)

// partitionTable is the nftables table, in the bridge's namespace, whose rules
// drop frames between ports.
const partitionTable = "testbed-cut"

// Cut partitions two sets of nodes, in addition to earlier partitions. It drops every frame between
// them in both directions, including those of open connections and tunnels. It returns when the
// partition is verified. It also applies to nodes that start later.
func (c *Cluster) Cut(ctx context.Context, a, b []string) error {
	return c.cut(ctx, a, b, false)
}

// CutOneWay drops the frames from one set of nodes to another, but not the reverse. ARP is allowed;
// otherwise the next address lookup would block both directions.
func (c *Cluster) CutOneWay(ctx context.Context, from, to []string) error {
	return c.cut(ctx, from, to, true)
}

// Isolate cuts each of the nodes off from all other nodes, at the same moment.
func (c *Cluster) Isolate(ctx context.Context, nodes ...string) error {
	return c.withNodes(nodes, func(s *state, ns []*nodeState) error {
		for _, n := range ns {
			for _, other := range s.Nodes {
				if other != n {
					s.addPartition(n.Name, other.Name, false)
				}
			}
		}
		return c.commitPartitions(ctx, s)
	})
}

func (c *Cluster) cut(ctx context.Context, a, b []string, oneWay bool) error {
	return c.locked(func(s *state) error {
		if len(a) == 0 || len(b) == 0 {
			return errors.New("partition: two sets of nodes are needed")
		}
		for _, name := range slices.Concat(a, b) {
			if _, err := s.node(name); err != nil {
				return fmt.Errorf("cut: %w", err)
			}
		}
		for _, x := range a {
			for _, y := range b {
				if x == y {
					return fmt.Errorf("partition: %s is on both sides", x)
				}
				s.addPartition(x, y, oneWay)
			}
		}
		return c.commitPartitions(ctx, s)
	})
}

// commitPartitions saves, applies and verifies the partitions in s.
func (c *Cluster) commitPartitions(ctx context.Context, s *state) error {
	if err := c.save(s); err != nil {
		return err
	}
	if err := c.applyPartitions(s); err != nil {
		return err
	}
	return c.verify(ctx, s, s.Cuts, false)
}

// Lose drops a random percentage of the frames to and from the nodes. Zero ends the loss.
func (c *Cluster) Lose(_ context.Context, percent int, nodes ...string) error {
	if percent < 0 || percent > 100 {
		return fmt.Errorf("lose %d percent: want 0 to 100", percent)
	}
	return c.withNodes(nodes, func(s *state, ns []*nodeState) error {
		if s.Loss == nil {
			s.Loss = map[string]int{}
		}
		for _, n := range ns {
			s.Loss[n.Name] = percent
			if percent == 0 {
				delete(s.Loss, n.Name)
			}
		}
		if err := c.save(s); err != nil {
			return err
		}
		return c.applyPartitions(s)
	})
}

// Heal removes all partitions, losses and delays. It waits until every partitioned pair of running
// nodes is connected again.
func (c *Cluster) Heal(ctx context.Context) error {
	return c.locked(func(s *state) error {
		for _, n := range s.Nodes {
			if err := c.endDelay(ctx, s, n); err != nil {
				return err
			}
		}
		healed := s.Cuts
		s.Cuts, s.Loss = nil, nil
		if err := c.applyPartitions(s); err != nil {
			return err
		}
		if err := c.save(s); err != nil {
			return err
		}
		return c.verify(ctx, s, healed, true)
	})
}

// applyPartitions replaces the rules in one transaction.
func (c *Cluster) applyPartitions(s *state) error {
	ns, err := netns.GetFromPath(c.bridgeFile())
	if err != nil {
		return fmt.Errorf("apply partitions: %w", err)
	}
	defer func() { _ = ns.Close() }()
	conn, err := nftables.New(nftables.WithNetNSFd(int(ns)))
	if err != nil {
		return fmt.Errorf("apply partitions: %w", err)
	}
	// Add the table first, so that the delete succeeds even if it did not exist.
	table := conn.AddTable(&nftables.Table{Name: partitionTable, Family: nftables.TableFamilyBridge})
	conn.DelTable(table)
	if len(s.Cuts)+len(s.Loss) > 0 {
		table = conn.AddTable(&nftables.Table{Name: partitionTable, Family: nftables.TableFamilyBridge})
		chain := conn.AddChain(&nftables.Chain{
			Name: "forward", Table: table, Type: nftables.ChainTypeFilter,
			Hooknum: nftables.ChainHookForward, Priority: nftables.ChainPriorityFilter,
		})
		for _, p := range s.Cuts {
			for _, exprs := range p.rules() {
				conn.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: exprs})
			}
		}
		for node, percent := range s.Loss {
			for _, port := range []expr.MetaKey{expr.MetaKeyIIFNAME, expr.MetaKeyOIFNAME} {
				conn.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: dropSome(port, node, percent)})
			}
		}
	}
	if err := conn.Flush(); err != nil {
		return fmt.Errorf("apply partitions: %w", err)
	}
	return nil
}

// rules returns the rules that drop frames between the pair's ports, with and without a delay.
func (p partitionedPair) rules() (all [][]expr.Any) {
	for _, a := range []string{p.A, farTap(p.A)} {
		for _, b := range []string{p.B, farTap(p.B)} {
			if p.OneWay {
				all = append(all, slices.Concat(notARP(), dropBetween(a, b)))
				continue
			}
			all = append(all, dropBetween(a, b), dropBetween(b, a))
		}
	}
	return all
}

func dropBetween(from, to string) []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyIIFNAME, Register: 1},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: ifname(from)},
		&expr.Meta{Key: expr.MetaKeyOIFNAME, Register: 1},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: ifname(to)},
		&expr.Verdict{Kind: expr.VerdictDrop},
	}
}

// dropSome drops a percentage of the frames on a node's port.
func dropSome(port expr.MetaKey, node string, percent int) []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: port, Register: 1},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: ifname(node)},
		&expr.Numgen{Register: 1, Type: unix.NFT_NG_RANDOM, Modulus: 100},
		&expr.Byteorder{SourceRegister: 1, DestRegister: 1, Op: expr.ByteorderHton, Len: 4, Size: 4},
		&expr.Cmp{Op: expr.CmpOpLt, Register: 1, Data: []byte{0, 0, 0, byte(percent)}},
		&expr.Verdict{Kind: expr.VerdictDrop},
	}
}

func notARP() []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyPROTOCOL, Register: 1},
		&expr.Cmp{Op: expr.CmpOpNeq, Register: 1, Data: []byte{0x08, 0x06}},
	}
}

func ifname(s string) []byte {
	b := make([]byte, unix.IFNAMSIZ)
	copy(b, s)
	return b
}

// verify probes each pair of nodes that are on and plugged in, until the result equals connected. A
// connection needs both directions, so it also detects one-way partitions.
func (c *Cluster) verify(ctx context.Context, s *state, pairs []partitionedPair, connected bool) error {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(16)
	for _, p := range pairs {
		a, errA := s.node(p.A)
		b, errB := s.node(p.B)
		if errA != nil || errB != nil || !a.reachable() || !b.reachable() {
			continue
		}
		g.Go(func() error {
			what := fmt.Sprintf("probe %s to %s", p.A, p.B)
			return poll(ctx, 20*time.Millisecond, what, func() (bool, error) {
				got, err := probe(a.Init.PID, b.Addr, 200*time.Millisecond+a.roundTrip()+b.roundTrip())
				return got == connected, err
			})
		})
	}
	return g.Wait()
}

// probe reports whether a closed TCP port of addr responds, even with a reset, to the network
// namespace of pid.
func probe(pid int, addr netip.Addr, timeout time.Duration) (bool, error) {
	return inNetns(fmt.Sprintf("/proc/%d/ns/net", pid), func() (bool, error) {
		fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
		if err != nil {
			return false, fmt.Errorf("probe: %w", err)
		}
		defer func() { _ = unix.Close(fd) }()
		const discard = 9
		err = unix.Connect(fd, &unix.SockaddrInet4{Port: discard, Addr: addr.As4()})
		if errors.Is(err, unix.EINPROGRESS) {
			n, perr := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLOUT}}, int(timeout.Milliseconds()))
			if perr != nil || n == 0 {
				return false, nil
			}
			var code int
			if code, err = unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_ERROR); err != nil {
				return false, fmt.Errorf("probe: %w", err)
			}
			err = nil
			if code != 0 {
				err = unix.Errno(code)
			}
		}
		return err == nil || errors.Is(err, unix.ECONNREFUSED), nil
	})
}
