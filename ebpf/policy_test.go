package ebpf

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync/atomic"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
)

// policyLab is a lab in which a test changes the policies of node a's pod.
type policyLab struct {
	*lab
	filter *Filter
	device int
}

func newPolicyLab(t *testing.T) *policyLab {
	t.Helper()
	l := newLab(t, false)
	p := l.open(false, false, nil)
	t.Cleanup(func() { l.close(p) })
	g := &policyLab{lab: l}
	err := l.do("a", func() (err error) {
		if g.filter, err = openFilter(p.coll.Maps["moot_addresses"], l.pins, 0); err != nil {
			return err
		}
		link, err := netlink.LinkByName("pod")
		if err == nil {
			g.device = link.Attrs().Index
		}
		return err
	})
	if err != nil {
		t.Fatalf("%+v", err)
	}
	t.Cleanup(g.filter.Close)
	for _, own := range []string{"10.42.1.1", "fd42:1::1"} { // the gateway addresses belong to the node
		put(t, p, "moot_addresses", netip.MustParseAddr(own).As16(), uint8(1))
	}
	l.in("out", "ip route add 10.42.1.0/24 via "+addrOf["a"][0], "ip route add fd42:1::/64 via "+addrOf["a"][1])
	for _, ns := range []string{"poda", "podb", "out"} {
		l.servers(ns)
	}
	return g
}

func (g *policyLab) apply(p Policies) {
	g.t.Helper()
	if err := g.do("a", func() error { return g.filter.Apply(p) }); err != nil {
		g.t.Fatal(err)
	}
}

// has assigns ingress and egress rules to the pod; 0 means no rules.
func (g *policyLab) has(ingress, egress uint32) map[int]Pod {
	pod := Pod{Ingress: ingress, Egress: egress}
	for _, addr := range addrOf["poda"] {
		pod.Addresses = append(pod.Addresses, netip.MustParseAddr(addr))
	}
	return map[int]Pod{g.device: pod}
}

// asks reports whether an answer arrives within a generous timeout.
func (g *policyLab) asks(from, network, to string, port int) bool {
	g.t.Helper()
	err := g.do(from, func() error {
		c, err := net.DialTimeout(network, net.JoinHostPort(to, fmt.Sprint(port)), time.Second)
		if err != nil {
			return err
		}
		defer func() { _ = c.Close() }()
		if _, err := c.Write([]byte("?")); err != nil {
			return err
		}
		if err := c.SetReadDeadline(time.Now().Add(time.Second)); err != nil {
			return err
		}
		_, err = c.Read(make([]byte, 64))
		return err
	})
	return err == nil
}

// numbers gives each host a separate peer set.
func numbers(hosts ...string) map[netip.Prefix]uint32 {
	out := map[netip.Prefix]uint32{}
	for i, host := range hosts {
		for _, addr := range addrOf[host] {
			a := netip.MustParseAddr(addr)
			out[netip.PrefixFrom(a, a.BitLen())] = uint32(i + 1)
		}
	}
	return out
}

func TestPoliciesLetThroughWhatTheySay(t *testing.T) {
	g := newPolicyLab(t)
	peers := numbers("podb", "out")
	peers[netip.MustParsePrefix("10.42.0.0/16")], peers[netip.MustParsePrefix("fd42::/16")] = 3, 3
	all := []PortRange{{TCP, podPort, podPort}, {UDP, podPort, podPort}}
	for _, c := range []struct {
		name            string
		ingress, egress uint32
		allowed         map[RulePeers]uint32
		ports           map[uint32][]PortRange
		// Expected reachability over TCP and UDP.
		toPod, toOut map[string]bool
	}{
		{name: "none", toPod: map[string]bool{"podb tcp": true, "out udp": true}, toOut: map[string]bool{"podb tcp": true, "out udp": true}},
		{name: "nobody in", ingress: 1, toPod: map[string]bool{"podb tcp": false, "podb udp": false, "out tcp": false, "a tcp": true, "a udp": true},
			toOut: map[string]bool{"podb tcp": true, "podb udp": true, "out tcp": true}},
		{name: "nobody out", egress: 1, toPod: map[string]bool{"podb tcp": true, "podb udp": true, "out udp": true},
			toOut: map[string]bool{"podb tcp": false, "podb udp": false, "out tcp": false}},
		{name: "one pod in", ingress: 1, allowed: map[RulePeers]uint32{{1, 1}: Everything}, toPod: map[string]bool{"podb tcp": true, "podb udp": true, "out tcp": false}},
		{name: "an address that is no pod's", ingress: 1, allowed: map[RulePeers]uint32{{1, 0}: Everything}, toPod: map[string]bool{"podb tcp": false, "out tcp": false}},
		{name: "by port", ingress: 1, allowed: map[RulePeers]uint32{{1, 1}: 1, {1, 2}: 2},
			ports: map[uint32][]PortRange{1: {{TCP, podPort, podPort}}, 2: {{TCP, 1, podPort - 1}, {TCP, podPort + 1, 65535}, {UDP, 0, 65535}}},
			toPod: map[string]bool{"podb tcp": true, "podb udp": false, "out tcp": false, "out udp": true}},
		{name: "both ways, out of order", ingress: 2, egress: 1, allowed: map[RulePeers]uint32{{1, 1}: 7, {2, 2}: 7}, ports: map[uint32][]PortRange{7: all},
			toPod: map[string]bool{"podb tcp": false, "out tcp": true, "out udp": true}, toOut: map[string]bool{"podb tcp": true, "podb udp": true, "out tcp": false}},
	} {
		t.Run(c.name, func(t *testing.T) {
			g.apply(Policies{Peers: peers, Allowed: c.allowed, Ports: c.ports, Pods: g.has(c.ingress, c.egress)})
			for family := range families {
				for what, want := range c.toPod {
					var from, network string
					_, _ = fmt.Sscan(what, &from, &network)
					if got := g.asks(from, network, addrOf["poda"][family], podPort); got != want {
						t.Errorf("%s: from %s to the pod: got %t, want %t", families[family], what, got, want)
					}
				}
				for what, want := range c.toOut {
					var to, network string
					_, _ = fmt.Sscan(what, &to, &network)
					if got := g.asks("poda", network, addrOf[to][family], podPort); got != want {
						t.Errorf("%s: from the pod to %s: got %t, want %t", families[family], what, got, want)
					}
				}
			}
		})
	}
}

// A download continues when its pod gets rules, even rules that allow no ingress. It ends when the
// rules deny its server.
func TestOpenConnectionsMeetNewPolicies(t *testing.T) {
	g := newPolicyLab(t)
	began, asked := g.conn("poda", "podb"), g.conn("podb", "poda")
	g.apply(Policies{Peers: numbers("podb"), Pods: g.has(1, 0)})
	if err := began(); err != nil {
		t.Errorf("an outgoing connection of a pod that denies all ingress: %v", err)
	}
	if asked() == nil {
		t.Error("a connection to a pod that denies all ingress still works")
	}
	g.apply(Policies{Peers: numbers("podb"), Pods: g.has(1, 1)})
	if began() == nil {
		t.Error("a connection of a pod that denies all egress still works")
	}
}

// conn opens a connection between two pods, and returns a function that tests it with an echo.
func (g *policyLab) conn(from, to string) func() error {
	g.t.Helper()
	var conn net.Conn
	err := g.do(from, func() (err error) {
		conn, err = net.Dial("tcp", net.JoinHostPort(addrOf[to][0], fmt.Sprint(podPort)))
		return err
	})
	if err != nil {
		g.t.Fatal(err)
	}
	g.t.Cleanup(func() { _ = conn.Close() })
	said := make([]byte, 256)
	if _, err := conn.Read(said); err != nil { // the server sends its name first
		g.t.Fatal(err)
	}
	return func() error {
		if err := conn.SetDeadline(time.Now().Add(2 * time.Second)); err != nil {
			return err
		}
		_, err := conn.Write([]byte("?"))
		_, readErr := conn.Read(said[:1])
		return errors.Join(err, readErr)
	}
}

// A client that is allowed before and after a change is never blocked during it.
func TestPoliciesChangeWithoutAGap(t *testing.T) {
	g := newPolicyLab(t)
	let := func(i int) Policies {
		peers := numbers("podb", "out")
		peers[netip.MustParsePrefix(fmt.Sprintf("10.9.%d.0/24", i%250))] = 3
		n := uint32(i%3 + 1)
		return Policies{
			Peers: peers, Allowed: map[RulePeers]uint32{{n, 1}: n, {n, 3}: Everything}, Pods: g.has(n, 0),
			Ports: map[uint32][]PortRange{n: {{TCP, podPort, podPort + uint16(n)}}},
		}
	}
	g.apply(let(0))
	var tries, failed atomic.Int64
	stop, done := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(done)
		for {
			select {
			case <-stop:
				return
			default:
			}
			tries.Add(1)
			if !g.asks("podb", "tcp", addrOf["poda"][0], podPort) {
				failed.Add(1)
			}
		}
	}()
	for i := 1; i < 300 || tries.Load() < 100; i++ {
		g.apply(let(i))
	}
	close(stop)
	<-done
	if failed.Load() > 0 {
		t.Errorf("%d of %d connections failed", failed.Load(), tries.Load())
	}
	g.apply(Policies{})
	for _, name := range []string{"moot_peers", "moot_allowed", "moot_ports", "moot_pods"} {
		g.apply(Policies{Allowed: map[RulePeers]uint32{{1, 1}: 1}}) // each apply deletes the previous generation's entries
		g.apply(Policies{})
		g.apply(Policies{Allowed: map[RulePeers]uint32{{1, 1}: 1}})
		g.apply(Policies{})
		var left int
		var key, value []byte
		for it := g.filter.coll.Maps[name].Iterate(); it.Next(&key, &value); {
			left++
		}
		if left > 1 {
			t.Errorf("%s: %d entries left", name, left)
		}
	}
}

func TestPortRangesAreSplit(t *testing.T) {
	for _, r := range []PortRange{{TCP, 0, 65535}, {TCP, 80, 80}, {UDP, 1, 65535}, {TCP, 0, 65534}, {SCTP, 1000, 2000}, {TCP, 65535, 65535}, {TCP, 5, 4}} {
		covered := map[int]int{}
		keys := portKeysOf(3, 7, r)
		for _, k := range keys {
			free := 88 - int(k.Bits)
			first := int(k.Port[0])<<8 | int(k.Port[1])
			for port := first; port < first+1<<free; port++ {
				covered[port]++
			}
		}
		for port := range 65536 {
			want := 0
			if port >= int(r.First) && port <= int(r.Last) {
				want = 1
			}
			if covered[port] != want {
				t.Fatalf("%v: port %d is covered %d times", r, port, covered[port])
			}
		}
		if len(keys) > 30 {
			t.Errorf("%v: %d prefixes", r, len(keys))
		}
	}
}

func TestLayoutsOfPolicies(t *testing.T) {
	spec, err := policySpec()
	if err != nil {
		t.Fatal(err)
	}
	for name, size := range map[string][2]uintptr{
		"moot_generation": {4, 4},
		"moot_pods":       {sizeOf[podKey](), sizeOf[podRules]()},
		"moot_peers":      {sizeOf[peerKey](), 4},
		"moot_allowed":    {sizeOf[allowedKey](), 4},
		"moot_ports":      {sizeOf[portKey](), 1},
		"moot_conns":      {sizeOf[connKey](), 8},
	} {
		if m := spec.Maps[name]; uintptr(m.KeySize) != size[0] || uintptr(m.ValueSize) != size[1] {
			t.Errorf("%s: key and value have %d and %d bytes in the programs, %v in the daemon", name, m.KeySize, m.ValueSize, size)
		}
	}
}
