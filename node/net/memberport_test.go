package net

import (
	stdnet "net"
	"net/netip"
	"testing"
	"time"

	"github.com/mootkube/moot/node/net/host"
)

func TestPodsDoNotReachTheMembersPort(t *testing.T) {
	s := newSegments(t, ModeAuto)
	for _, ns := range []string{"n1", "n2", "p2"} {
		s.listen(ns)
	}
	s.connect()
	reaches := func(from string, to netip.Addr) bool {
		return s.in(from, func() error {
			conn, err := stdnet.DialTimeout("tcp", netip.AddrPortFrom(to, 7).String(), time.Second)
			if err == nil {
				err = conn.Close()
			}
			return err
		}) == nil
	}
	var members []netip.AddrPort
	for _, p := range s.peers {
		for _, a := range p.addrs {
			members = append(members, netip.AddrPortFrom(a, 7))
		}
	}
	blockMemberPort := func() {
		t.Helper()
		if err := s.in("n1", func() error {
			return host.BlockMemberPorts(s.peers[0].podCIDRs, s.nodes["n1"].cfg.ClusterCIDRs, 7, members)
		}); err != nil {
			t.Fatal(err)
		}
	}
	for _, to := range []string{"10.1.0.1", "fd01::1"} {
		if !reaches("p1", addr(to)) {
			t.Fatalf("a pod cannot reach %s even before the port is blocked", to)
		}
	}
	blockMemberPort()
	blockMemberPort() // the second call is a no-op
	s.sh("ip netns exec %sn1 nft flush ruleset", s.id)
	blockMemberPort()
	s.ip("n1", "addr add 192.0.2.9/32 dev eth0")
	for _, to := range []string{"10.1.0.1", "fd01::1", "10.2.0.2", "fd02::2", "10.42.0.1", "192.0.2.9"} {
		if reaches("p1", addr(to)) {
			t.Errorf("a pod reaches %s", to)
		}
	}
	if !reaches("n1", addr("10.2.0.2")) || !reaches("p1", s.pod("p2", false)) {
		t.Error("traffic that should be allowed is blocked")
	}
}
