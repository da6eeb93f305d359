package net

import (
	"errors"
	"fmt"
	"io"
	stdnet "net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mootkube/moot/node/net/host"
)

// newEncryptedHosts is like newEncrypted, with servers on the nodes themselves and strict reverse
// path filters.
func newEncryptedHosts(t *testing.T, mode Encryption) *segments {
	t.Helper()
	s := newEncrypted(t)
	for _, p := range s.peers {
		a := s.nodes[p.name]
		a.cfg.Encryption = mode
		s.listen(p.name)
		s.sh("ip netns exec %s%s sh -c 'echo 1 > /proc/sys/net/ipv4/conf/all/rp_filter'", s.id, p.name)
		s.sh(`ip netns exec %s%s nft 'add table inet rp; add chain inet rp in { type filter hook prerouting priority raw; };
			add rule inet rp in meta l4proto { tcp, udp } fib saddr . mark . iif oif missing drop'`, s.id, p.name)
		if err := s.in(p.name, func() error { return host.Masquerade(p.podCIDRs, a.cfg.ClusterCIDRs) }); err != nil {
			t.Fatal(err)
		}
	}
	s.settle(encrypted)
	return s
}

// wantNodeTraffic exchanges data with all addresses of n2 and n3 and checks the protection.
func (s *segments) wantNodeTraffic(from string, want protection) {
	s.t.Helper()
	readable, _ := s.sniff(func() {
		for _, p := range s.peers[1:] {
			for _, to := range p.addrs {
				if err := s.exchange(from, to); err != nil {
					s.t.Errorf("%s to %s: %v", from, to, err)
				}
			}
		}
	})
	if (readable == 0) != (want == encrypted) {
		s.t.Errorf("%d packets between %s and other nodes were plaintext", readable, from)
	}
}

// seenAs returns the client's source address as a server on n2 sees it.
func (s *segments) seenAs(client string, server netip.Addr) netip.Addr {
	s.t.Helper()
	var l stdnet.Listener
	err := s.in("n2", func() (err error) {
		l, err = stdnet.Listen("tcp", netip.AddrPortFrom(server, 0).String())
		return err
	})
	if err != nil {
		s.t.Fatal(err)
	}
	defer func() { _ = l.Close() }()
	err = s.in(client, func() error {
		conn, err := stdnet.DialTimeout("tcp", l.Addr().String(), 20*time.Second)
		if err != nil {
			return err
		}
		return conn.Close()
	})
	if err != nil {
		s.t.Fatal(err)
	}
	conn, err := l.Accept()
	if err != nil {
		s.t.Fatal(err)
	}
	defer func() { _ = conn.Close() }()
	return netip.MustParseAddrPort(conn.RemoteAddr().String()).Addr()
}

func TestPodsReachOtherNodesEncrypted(t *testing.T) {
	s := newEncryptedHosts(t, EncryptAuto)
	s.wantNodeTraffic("p1", encrypted)
	s.wantNodeTraffic("n1", plain)
	for i, server := range s.peers[1].addrs {
		if got, want := s.seenAs("p1", server), s.peers[0].addrs[i]; got != want {
			t.Errorf("a server on another node sees the pod as %s, want %s", got, want)
		}
	}

	// The rules can be saved and loaded, and are restored after they are deleted.
	s.sh("ip netns exec %sn1 sh -ec 'rules=$(nft list ruleset); nft flush ruleset; echo \"$rules\" | nft -f -'", s.id)
	s.sh("ip netns exec %sn2 nft flush ruleset", s.id)
	s.ip("n1", "rule del priority %d", rulePriority)
	s.ip("n3", "route flush table %d", nodeTable)
	s.connect()
	s.wantNodeTraffic("p1", encrypted)

	s.upgraded = "n1"
	s.connect()
	s.wantNodeTraffic("p1", plain)
	if got := s.nodes["n2"].Encrypted().PlainHosts; len(got) != 1 || got[0] != "n1" {
		t.Errorf("nodes reported as encrypting only pod traffic: %v, want n1", got)
	}
	s.upgraded = ""
	s.connect()

	s.nodes["n1"].cfg.Encryption = EncryptNone
	s.connect()
	s.wantNodeTraffic("p1", plain)
	left := s.ip("n1", "rule") + s.ip("n1", "-6 rule") + s.sh("ip netns exec %sn1 nft list ruleset", s.id)
	if strings.Contains(left, fmt.Sprint(nodeTable)) || strings.Contains(left, "tunnel") {
		t.Errorf("rules left behind after encryption was turned off:\n%s", left)
	}
}

func TestNodesReachEachOtherEncrypted(t *testing.T) {
	s := newEncryptedHosts(t, EncryptAll)
	s.wantNodeTraffic("n1", encrypted)

	// A datagram that fits the link but not the WireGuard interface must not lower that interface's
	// MTU.
	err := s.in("n1", func() error {
		fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
		if err != nil {
			return err
		}
		t.Cleanup(func() { _ = unix.Close(fd) })
		err = errors.Join(unix.SetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_MTU_DISCOVER, unix.IP_PMTUDISC_DO),
			unix.Sendto(fd, make([]byte, 1460), 0, &unix.SockaddrInet4{Addr: s.peers[1].addrs[0].As4(), Port: 7}))
		if errors.Is(err, unix.EMSGSIZE) {
			return nil
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	s.connect()
	if link := s.ip("n1", "link show %s", WireGuardLink); !strings.Contains(link, "mtu 1440 ") {
		t.Errorf("the MTU changed: %s", link)
	}

	// After a reboot, a machine reaches the others even before its daemon starts.
	cfg := s.nodes["n1"].cfg
	cfg.CNIConfFile = t.TempDir() + "/none"
	if err := s.in("n1", func() error { return Cleanup(t.Context(), cfg) }); err != nil {
		t.Fatal(err)
	}
	s.wantNodeTraffic("n1", plain)
}

// Connections between hosts keep working, such as an NFS mount from before the daemon started, when
// the kernel did not track connections.
func TestOpenConnectionsOfHostsGoOn(t *testing.T) {
	s := newEncrypted(t)
	s.listen("n2")
	var conn stdnet.Conn
	err := s.in("n1", func() (err error) {
		conn, err = stdnet.Dial("tcp", "10.2.0.2:7")
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close() }()
	for _, a := range s.nodes {
		a.cfg.Encryption = EncryptAll
	}
	s.settle(encrypted)
	data := make([]byte, 16<<10)
	err = conn.SetDeadline(time.Now().Add(20 * time.Second))
	_, writeErr := conn.Write(data)
	_, readErr := io.ReadFull(conn, data)
	if err := errors.Join(err, writeErr, readErr); err != nil {
		t.Error(err)
	}
}

// n2 is behind a NAT router that admits only replies and rewrites both addresses and ports.
func TestNodeBehindNAT(t *testing.T) {
	s := newEncrypted(t)
	for _, p := range []string{"p1", "p2", "p3"} {
		s.listen(p)
	}
	s.sh(`ip netns exec %sr nft 'add table ip nat; add chain ip nat out { type nat hook postrouting priority 100; };
		add rule ip nat out ip saddr 10.2.0.0/24 masquerade random;
		add chain ip nat in { type filter hook forward priority 0; }; add rule ip nat in oifname n2 ct state new drop'`, s.id)
	s.settle(encrypted)
	s.all("behind NAT")
}
