package announce

import (
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"testing"

	corev1 "k8s.io/api/core/v1"
)

// full rejects this many attempts to join a group.
type full int

func (f *full) JoinGroup(netip.Addr) error {
	if *f--; *f >= 0 {
		return errors.New("no room")
	}
	return nil
}

func (f *full) LeaveGroup(netip.Addr) error { return nil }

func TestGroupsAreJoinedLater(t *testing.T) {
	link, err := net.InterfaceByName("lo")
	if err != nil {
		t.Skip(err)
	}
	d, refusals := &device{link: link, joined: map[netip.Addr]bool{}, broken: make(chan struct{})}, full(1)
	d.groups = &refusals
	l := newLinks(slog.New(slog.DiscardHandler), pool(t, ""))
	l.devices[deviceKey{"lo", corev1.IPv6Protocol}] = d
	l.answer([]netip.Addr{netip.MustParseAddr("2001:db8::50")})
	if len(d.joined) != 0 {
		t.Fatalf("joined %v", d.joined)
	}
	l.follow([]string{"lo"})
	if !d.joined[netip.MustParseAddr("ff02::1:ff00:50")] {
		t.Errorf("joined %v", d.joined)
	}
}

func TestDeviceFitsItsLink(t *testing.T) {
	own := net.HardwareAddr{2, 0, 0, 0, 0, 1}
	address := func(text string) []net.Addr {
		return []net.Addr{&net.IPNet{IP: net.ParseIP(text), Mask: net.CIDRMask(64, 128)}}
	}
	arp := &device{link: &net.Interface{Index: 2, HardwareAddr: own}}
	ndp := &device{link: arp.link, source: netip.MustParseAddr("fe80::1%eth0")}
	for name, test := range map[string]struct {
		device    *device
		link      net.Interface
		addresses []net.Addr
		want      bool
	}{
		"the same":                      {ndp, *ndp.link, address("fe80::1"), true},
		"another link-local address":    {ndp, *ndp.link, address("fe80::2"), false},
		"none, which ARP does not need": {arp, *arp.link, nil, true},
		"made anew":                     {arp, net.Interface{Index: 3, HardwareAddr: own}, nil, false},
		"another hardware address":      {arp, net.Interface{Index: 2, HardwareAddr: net.HardwareAddr{2, 0, 0, 0, 0, 2}}, nil, false},
	} {
		if got := test.device.fits(&test.link, test.addresses); got != test.want {
			t.Errorf("%s: %t", name, got)
		}
	}
}
