// Package simulate runs clusters of gossip agents in one process, on an in-memory network that can
// be slow, lossy or partitioned.
//
// Use it inside a testing/synctest bubble, where time passes as fast as the machine allows. Every
// wait in the package lets the bubble's clock advance. The agents, serf and memberlist are the real
// ones. Only sockets and TLS are left out, and an in-memory [Replica] stands in for the store.
package simulate

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/mootkube/moot/gossip"
)

// Network is an in-memory network. It implements [gossip.Network].
type Network struct {
	// Latency is the one-way delay, and Jitter is the maximum random addition to it. Set them
	// before the network is used, or call [Network.SetLatency].
	Latency, Jitter time.Duration

	mu         sync.Mutex
	loss       float64 // see Lose
	rand       *rand.Rand
	ports      map[netip.AddrPort]*port
	fences     map[netip.AddrPort]*fence
	conns      map[*conn]struct{}
	side       map[netip.Addr]int     // each node's side of the partition
	poweredOff map[netip.Addr]bool    // nodes without power: they neither send nor answer
	links      map[[2]netip.Addr]bool // broken links
}

// NewNetwork returns a network whose random behaviour is determined by seed.
func NewNetwork(seed uint64) *Network {
	return &Network{
		Latency: 200 * time.Microsecond, Jitter: 200 * time.Microsecond,
		rand:       rand.New(rand.NewPCG(seed, 1)),
		ports:      make(map[netip.AddrPort]*port),
		fences:     make(map[netip.AddrPort]*fence),
		conns:      make(map[*conn]struct{}),
		side:       make(map[netip.Addr]int),
		poweredOff: make(map[netip.Addr]bool),
		links:      make(map[[2]netip.Addr]bool),
	}
}

// SetLatency sets Latency and Jitter from now on.
func (n *Network) SetLatency(latency, jitter time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.Latency, n.Jitter = latency, jitter
}

// Partition partitions the network between the given addresses and all others. Packets across the
// partition are dropped, and streams hang.
func (n *Network) Partition(addrs ...netip.Addr) {
	n.mu.Lock()
	defer n.mu.Unlock()
	clear(n.side)
	for _, a := range addrs {
		n.side[a] = 1
	}
}

// Break breaks the link between two addresses.
func (n *Network) Break(a, b netip.Addr) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.links[[2]netip.Addr{a, b}], n.links[[2]netip.Addr{b, a}] = true, true
}

// Heal undoes Partition and Break.
func (n *Network) Heal() {
	n.mu.Lock()
	clear(n.side)
	clear(n.links)
	n.mu.Unlock()
	n.wakeAll()
}

// PowerOff takes a node off the network, like a power loss: its peers receive nothing, not even the end
// of its connections. [Network.PowerOn] undoes it.
func (n *Network) PowerOff(a netip.Addr) {
	n.mu.Lock()
	n.poweredOff[a] = true
	n.mu.Unlock()
}

// PowerOn reconnects a node after [Network.PowerOff].
func (n *Network) PowerOn(a netip.Addr) {
	n.mu.Lock()
	delete(n.poweredOff, a)
	n.mu.Unlock()
	n.wakeAll()
}

// Reset resets the connections of a node, as if its process had been killed.
func (n *Network) Reset(a netip.Addr) {
	n.mu.Lock()
	var hit []*conn
	for c := range n.conns {
		if c.local.Addr() == a || c.remote.Addr() == a {
			hit = append(hit, c)
		}
	}
	n.mu.Unlock()
	for _, c := range hit {
		c.in.reset()
		c.out.reset()
	}
}

// Sent returns the total bytes that a node has sent in datagrams and on streams.
func (n *Network) Sent(at netip.AddrPort) (packets, streams uint64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if p, ok := n.ports[at]; ok {
		return p.packetBytes.Load(), p.streamBytes.Load()
	}
	return 0, 0
}

func (n *Network) wakeAll() {
	n.mu.Lock()
	defer n.mu.Unlock()
	for c := range n.conns {
		c.in.wake()
	}
}

// apart reports whether two nodes cannot reach each other.
func (n *Network) apart(a, b netip.Addr) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.side[a] != n.side[b] || n.poweredOff[a] || n.poweredOff[b] || n.links[[2]netip.Addr{a, b}]
}

func (n *Network) delay() time.Duration {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.delayLocked()
}

func (n *Network) delayLocked() time.Duration {
	if n.Jitter <= 0 {
		return n.Latency
	}
	return n.Latency + time.Duration(n.rand.Int64N(int64(n.Jitter)))
}

// Open opens a port.
func (n *Network) Open(e gossip.Endpoint) (gossip.Port, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if _, ok := n.ports[e.Bind]; ok {
		return nil, fmt.Errorf("listen on %s: %w", e.Bind, syscall.EADDRINUSE)
	}
	p := &port{net: n, name: e.Name, addr: e.Bind, packets: make(chan packet, 1024), streams: make(chan gossip.Stream, 128), done: make(chan struct{})}
	n.ports[e.Bind] = p
	return p, nil
}

type packet struct {
	b    []byte
	from netip.AddrPort
}

// port implements [gossip.Port].
type port struct {
	net     *Network
	name    string
	addr    netip.AddrPort
	packets chan packet
	streams chan gossip.Stream
	done    chan struct{}
	once    sync.Once

	packetBytes, streamBytes atomic.Uint64
}

func (p *port) Serve(handle func(gossip.Stream)) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	for {
		select {
		case <-p.done:
			return nil
		case s := <-p.streams:
			wg.Go(func() { handle(s) })
		}
	}
}

func (p *port) Dial(ctx context.Context, to netip.AddrPort, name, protocol string) (net.Conn, string, error) {
	timer := time.NewTimer(4 * p.net.delay()) // for TCP, and for TLS
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
		return nil, "", ctx.Err()
	}
	if p.net.apart(p.addr.Addr(), to.Addr()) {
		<-ctx.Done()
		return nil, "", &net.OpError{Op: "dial", Net: "tcp", Err: ctx.Err()}
	}
	p.net.mu.Lock()
	far, ok := p.net.ports[to]
	p.net.mu.Unlock()
	if !ok {
		return nil, "", &net.OpError{Op: "dial", Net: "tcp", Err: syscall.ECONNREFUSED}
	}
	if name != "" && name != far.name {
		return nil, "", fmt.Errorf("%s is %q, not %q", to, far.name, name)
	}
	near, theirs := p.net.pipe(p, far)
	peer := p.name
	if protocol == gossip.ProtocolJoin {
		peer = ""
	}
	select {
	case far.streams <- gossip.Stream{Conn: theirs, Peer: peer, Protocol: protocol}:
		return near, far.name, nil
	case <-far.done:
	case <-ctx.Done():
	}
	return nil, "", errors.Join(near.Close(), &net.OpError{Op: "dial", Net: "tcp", Err: syscall.ECONNREFUSED})
}

func (p *port) ReadPacket(b []byte) (int, netip.AddrPort, error) {
	select {
	case k := <-p.packets:
		return copy(b, k.b), k.from, nil
	case <-p.done:
		return 0, netip.AddrPort{}, net.ErrClosed
	}
}

// Lose sets the fraction of datagrams that are dropped from now on.
func (n *Network) Lose(share float64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.loss = share
}

func (p *port) WritePacket(b []byte, to netip.AddrPort) error {
	p.packetBytes.Add(uint64(len(b)))
	p.net.send(b, p.addr, to)
	return nil
}

func (n *Network) send(b []byte, from, to netip.AddrPort) {
	if n.apart(from.Addr(), to.Addr()) {
		return
	}
	n.mu.Lock()
	lost := n.loss > 0 && n.rand.Float64() < n.loss
	delay := n.delayLocked()
	far, ok := n.ports[to]
	fence := n.fences[to]
	n.mu.Unlock()
	if lost || !ok && fence == nil {
		return
	}
	k := packet{b: append([]byte(nil), b...), from: from}
	time.AfterFunc(delay, func() {
		if reply := fence.answer(k); reply != nil {
			n.send(reply, to, from)
		}
		if !ok {
			return
		}
		select {
		case far.packets <- k:
		default: // as a full socket buffer does
		}
	})
}

func (p *port) Refused() gossip.RefuseCounts { return gossip.RefuseCounts{} }

func (p *port) CloseRemoved() {}

func (p *port) Close() error {
	p.once.Do(func() {
		close(p.done)
		n := p.net
		n.mu.Lock()
		delete(n.ports, p.addr)
		var mine []*conn
		for c := range n.conns {
			if c.port == p {
				mine = append(mine, c)
			}
		}
		n.mu.Unlock()
		for _, c := range mine {
			_ = c.Close()
		}
	})
	return nil
}
