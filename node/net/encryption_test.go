package net

import (
	"context"
	"encoding/binary"
	"fmt"
	"maps"
	stdnet "net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mootkube/moot/node/health"
	"github.com/mootkube/moot/node/net/wireguard"
)

// newEncrypted returns segments with encryption enabled on the nodes.
func newEncrypted(t testing.TB) *segments {
	t.Helper()
	s := newSegments(t, ModeAuto)
	if !wireguard.Supported() {
		t.Skip(wireguard.ErrUnsupported)
	}
	program := filepath.Join(t.TempDir(), "moot-shim")
	if exec.Command("ip", "-n", s.id+"r", "link", "add", "try", "type", "wireguard").Run() != nil {
		s.sh("go build -o %s github.com/mootkube/moot/cmd/moot-shim", program)
	}
	s.runs = map[string]string{}
	for name, a := range s.nodes {
		s.runs[name] = t.TempDir()
		a.cfg.Encryption, a.cfg.KeyDir, a.cfg.Helper = EncryptAuto, t.TempDir(), program
		a.cfg.EncryptionLog = filepath.Join(a.cfg.KeyDir, "log")
		a.cfg.Members = s.members
		a.encryptor = newEncryptor(&a.cfg)
		t.Cleanup(func() {
			if err := s.in(name, func() error { return a.encryptor.device.Remove() }); err != nil {
				t.Error(err)
			}
		})
	}
	return s
}

func (s *segments) members(context.Context) ([]Member, error) {
	var out []Member
	for _, p := range s.peers {
		a := s.nodes[p.name]
		key, err := wireguard.LoadKey(KeyFile(a.cfg.KeyDir))
		if err != nil {
			return nil, err
		}
		m := Member{Name: p.name, Machine: a.cfg.KeyDir, Endpoint: netip.AddrPortFrom(p.addrs[0], DefaultEncryptionPort), Alive: !s.silent, NodeTraffic: p.name != s.upgraded}
		if a.cfg.encrypts() {
			m.Key = key.PublicKey().String()
		}
		out = append(out, m)
	}
	return out, nil
}

// settle calls connect until traffic between all nodes has the wanted protection.
func (s *segments) settle(want protection) {
	s.t.Helper()
	late := time.Now().Add(30 * time.Second)
	for {
		s.connect()
		var open []string
		for name, a := range s.nodes {
			r := a.Encrypted()
			if want == encrypted && len(r.Nodes) != len(s.nodes)-1 || want == plain && len(r.Plain) != len(s.nodes)-1 {
				open = append(open, fmt.Sprintf("%s: %+v", name, *r))
			}
		}
		if len(open) == 0 {
			return
		}
		if time.Now().After(late) {
			s.t.Fatalf("some nodes did not converge: %s", open)
		}
	}
}

// sniff counts the packets that pass the router: plaintext ones with pod addresses, and encrypted
// ones.
func (s *segments) sniff(during func()) (plainText, secret int64) {
	s.t.Helper()
	var counts [2]atomic.Int64
	clusters := s.nodes["n1"].cfg.ClusterCIDRs
	var fd int
	err := s.in("r", func() (err error) {
		const everything = unix.ETH_P_ALL<<8 | unix.ETH_P_ALL>>8
		fd, err = unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, everything)
		return err
	})
	if err != nil {
		s.t.Fatal(err)
	}
	socket := os.NewFile(uintptr(fd), "packets")
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		buf := make([]byte, 1<<16)
		for {
			n, err := socket.Read(buf)
			if err != nil {
				return
			}
			kind, at := classify(buf[:n]), 0
			switch {
			case slices.ContainsFunc(kind.addresses, func(a netip.Addr) bool {
				return slices.ContainsFunc(clusters, func(p netip.Prefix) bool { return p.Contains(a) })
			}), kind.port == DefaultOverlayPort, kind.echo:
			case kind.port == DefaultEncryptionPort:
				at = 1
			default:
				continue
			}
			counts[at].Add(1)
		}
	}()
	during()
	if err := socket.Close(); err != nil {
		s.t.Error(err)
	}
	<-ended
	return counts[0].Load(), counts[1].Load()
}

// classified holds a frame's source, destination and UDP destination port.
type classified struct {
	addresses []netip.Addr
	port      int
	echo      bool // from or to a server of [segments.listen]
}

func classify(frame []byte) (c classified) {
	const link = 14
	if len(frame) < link+44 {
		return c
	}
	ip, size, header, protocol := frame[link:], 4, 20, frame[link+9]
	first := 12
	if binary.BigEndian.Uint16(frame[12:]) == unix.ETH_P_IPV6 {
		size, header, first, protocol = 16, 40, 8, frame[link+6]
	}
	for _, at := range []int{first, first + size} {
		if a, ok := netip.AddrFromSlice(ip[at : at+size]); ok {
			c.addresses = append(c.addresses, a)
		}
	}
	if protocol == unix.IPPROTO_TCP || protocol == unix.IPPROTO_UDP {
		c.echo = binary.BigEndian.Uint16(ip[header:]) == 7 || binary.BigEndian.Uint16(ip[header+2:]) == 7
	}
	if protocol == unix.IPPROTO_UDP {
		c.port = int(binary.BigEndian.Uint16(ip[header+2:]))
	}
	return c
}

func TestPodsAreReachedByEncryptedPacketsAlone(t *testing.T) {
	s := newEncrypted(t)
	for _, p := range []string{"p1", "p2", "p3"} {
		s.listen(p)
	}
	clear, secret := s.sniff(func() {
		s.settle(encrypted)
		s.all("encrypted")
	})
	if clear != 0 || secret < 1000 {
		t.Errorf("%d pod packets were plaintext, %d were encrypted", clear, secret)
	}
	// Delete n1's routes and n3's WireGuard interface, which also ends its WireGuard process.
	s.ip("n1", "route flush proto 77")
	s.ip("n3", "link del %s", WireGuardLink)
	s.connect()
	clear, _ = s.sniff(func() { s.all("after damage") })
	if clear != 0 {
		t.Errorf("%d pod packets were plaintext after routes and an interface were deleted", clear)
	}
	if left := s.ip("n1", "link"); strings.Contains(left, OverlayLink) {
		t.Errorf("the overlay was not removed:\n%s", left)
	}
}

func TestPodsAreReachedWhereThePortIsClosed(t *testing.T) {
	s := newEncrypted(t)
	for _, p := range []string{"p1", "p2", "p3"} {
		s.listen(p)
	}
	closed := func(closed bool) {
		for name := range s.nodes {
			rules := "delete table inet shut"
			if closed {
				rules = fmt.Sprintf("add table inet shut; add chain inet shut in { type filter hook input priority 0; }; add rule inet shut in udp dport %d drop", DefaultEncryptionPort)
			}
			s.sh("ip netns exec %s%s nft '%s'", s.id, name, rules)
		}
	}
	closed(true)
	s.settle(plain)
	s.all("port closed")
	if w := s.nodes["n1"].problems.messages[health.PeerNotEncrypted]; len(w) != 2 || !strings.Contains(w[0], "UDP 10.2.0.2:7444") {
		t.Errorf("warnings: %q", w)
	}
	s.silent = true // so that the peers are added again
	s.connect()
	s.silent = false
	closed(false)
	s.settle(encrypted)
	s.all("port open")
	if w := s.nodes["n1"].problems.messages[health.PeerNotEncrypted]; len(w) != 0 {
		t.Errorf("warnings: %q", w)
	}
	// Blocking the port again must not cause a fallback to plaintext.
	closed(true)
	clear, _ := s.sniff(func() {
		s.connect()
		err := s.in("p1", func() error {
			c, err := stdnet.DialTimeout("tcp", netip.AddrPortFrom(s.pod("p2", false), 7).String(), time.Second)
			if err == nil {
				_ = c.Close()
			}
			return err
		})
		if err == nil {
			t.Error("a pod is reachable although encrypted packets are dropped")
		}
	})
	if clear != 0 {
		t.Errorf("%d pod packets were plaintext", clear)
	}
	closed(false)
	// A node that turns encryption off announces that, and stays reachable.
	s.nodes["n2"].cfg.Encryption = EncryptNone
	s.connect()
	s.all("n2 does not encrypt")
	if got := slices.Sorted(maps.Keys(s.nodes["n1"].Encrypted().Plain)); !slices.Equal(got, []string{"n2"}) {
		t.Errorf("n1 sends plaintext to %v", got)
	}
}

// A connection that a node opened before encryption started keeps working. Its source is the node's
// address, not the gateway's.
func TestOpenConnectionsGoOn(t *testing.T) {
	s := newEncrypted(t)
	s.listen("p3")
	for _, a := range s.nodes {
		a.cfg.Encryption = EncryptNone
	}
	s.connect()
	talk := make(chan struct{})
	err := s.in("n1", func() error {
		conn, err := stdnet.Dial("tcp", netip.AddrPortFrom(s.pod("p3", false), 7).String())
		if err != nil {
			return err
		}
		t.Cleanup(func() { _ = conn.Close() })
		go func() {
			defer close(talk)
			for range 2 { // the second round runs with encryption
				<-talk
				_ = conn.SetDeadline(time.Now().Add(5 * time.Second))
				if _, err := conn.Write([]byte("x")); err != nil {
					t.Error(err)
				}
				if _, err := conn.Read(make([]byte, 1)); err != nil {
					t.Error(err)
				}
			}
		}()
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	talk <- struct{}{}
	for _, a := range s.nodes {
		a.cfg.Encryption = EncryptAuto
	}
	s.settle(encrypted)
	talk <- struct{}{}
	<-talk
}

// A path MTU below that of the links at both ends, as with PPPoE, is learned from other
// connections.
func TestNarrowWay(t *testing.T) {
	s := newEncrypted(t)
	s.settle(encrypted)
	s.listen("n2")
	s.ip("r", "link set n2 mtu 1400")
	err := s.in("n1", func() error {
		conn, err := stdnet.Dial("tcp", "10.2.0.2:7")
		if err != nil {
			return err
		}
		defer func() { _ = conn.Close() }()
		if _, err := conn.Write(make([]byte, 1<<16)); err != nil {
			return err
		}
		_, err = conn.Read(make([]byte, 1)) // by then the router has reported the path MTU
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	s.connect()
	if link := s.ip("n1", "link show %s", WireGuardLink); !strings.Contains(link, "mtu 1340 ") {
		t.Errorf("the WireGuard MTU does not match the path MTU: %s", link)
	}
}

func TestAnotherProgramHasThePort(t *testing.T) {
	s := newEncrypted(t)
	for _, p := range []string{"p1", "p2", "p3"} {
		s.listen(p)
	}
	var other stdnet.PacketConn
	err := s.in("n1", func() (err error) {
		other, err = stdnet.ListenPacket("udp", fmt.Sprintf(":%d", DefaultEncryptionPort))
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	s.hampered = true
	for late := time.Now().Add(waitForContact + time.Second); time.Now().Before(late); {
		s.connect()
	}
	s.all("port taken")
	if w := s.nodes["n1"].problems.messages[health.EncryptionFails]; len(w) != 1 || !strings.Contains(w[0], "another program has UDP port 7444") {
		t.Errorf("warnings: %q", w)
	}
	if err := other.Close(); err != nil {
		t.Error(err)
	}
	s.hampered = false
	s.settle(encrypted)
	s.all("port free")
}

// TestPacketsWaitForNewKey changes a node's key and sends packets before the peer knows it.
// No other packets are in flight: WireGuard may drop those when a peer is replaced.
func TestPacketsWaitForNewKey(t *testing.T) {
	s := newEncrypted(t)
	s.listen("p1")
	s.listen("p2")
	s.settle(encrypted)
	for _, round := range []struct{ node, from, to string }{{"n1", "p1", "p2"}, {"n2", "p2", "p1"}} {
		var conn stdnet.Conn
		err := s.in(round.from, func() (err error) {
			conn, err = stdnet.Dial("udp", netip.AddrPortFrom(s.pod(round.to, false), 7).String())
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = conn.Close() })
		a := s.nodes[round.node]
		key, err := wireguard.NewKey(KeyFile(a.cfg.KeyDir))
		if err != nil {
			t.Fatal(err)
		}
		if err := s.in(round.node, func() error { return a.encryptor.device.SetKey(key) }); err != nil {
			t.Fatal(err)
		}
		const packets = 10
		for i := range packets {
			if _, err := conn.Write([]byte{byte(i)}); err != nil {
				t.Fatal(err)
			}
		}
		s.connect()
		_ = conn.SetReadDeadline(time.Now().Add(time.Minute)) // a failed handshake is repeated after 5 s
		buf := make([]byte, 8)
		for answered := map[byte]bool{}; len(answered) < packets; answered[buf[0]] = true {
			if _, err := conn.Read(buf); err != nil {
				t.Fatalf("new key on %s: %d of %d packets were answered: %v", round.node, len(answered), packets, err)
			}
		}
	}
}
