package ebpf

import (
	"errors"
	"net"
	"net/netip"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// If a packet is too large for the path to its backend, the client learns the path MTU by ICMP,
// sends fragments that fit, and gets an answer.
func TestClientsFromOutsideLearnThePathMTU(t *testing.T) {
	everywhere(t, func(t *testing.T, l *lab, p *packets) {
		askBothPods(t, l, p, 1440, func(pod string) {
			if pod == "poda" {
				l.in("a", "ip link set pod mtu 1400")
				l.in("poda", "ip link set eth0 mtu 1400")
			}
		})
	})
}

// askBothPods sends a datagram of the given size to each pod through a Service and expects an
// answer. It calls before once the Service exists.
func askBothPods(t *testing.T, l *lab, p *packets, size int, before func(pod string)) {
	t.Helper()
	for family, name := range families {
		for i, pod := range []string{"poda", "podb"} {
			id := uint32(family*2 + i + 1)
			at := netip.AddrPortFrom(netip.MustParseAddr(addrOf["lb"][family]), uint16(80+i))
			serve(t, p, Frontend{at, UDP, Outside}, Service{Backends: []Backend{onPod(pod, family)}}, id, id)
			before(pod)
			u, err := l.dial("udp", at)
			if err != nil {
				t.Fatal(err)
			}
			if who, err := ask(u, strings.Repeat("x", size)); err != nil || who != pod {
				t.Errorf("%s: %d bytes to %s: %s, %v", name, size, pod, who, err)
			}
			_ = u.Close()
		}
	}
}

// A packet with a TTL of 1 gets an ICMP error from this node.
func TestHopsAreCounted(t *testing.T) {
	everywhere(t, func(t *testing.T, l *lab, p *packets) {
		for i, pod := range []string{"poda", "podb"} {
			id := uint32(i + 1)
			at := netip.AddrPortFrom(netip.MustParseAddr(addrOf["lb"][0]), uint16(80+i))
			serve(t, p, Frontend{at, TCP, Outside}, Service{Backends: []Backend{onPod(pod, 0)}}, id, id)
			err := l.do("out", func() error {
				fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
				if err != nil {
					return err
				}
				defer func() { _ = unix.Close(fd) }()
				for _, opt := range [][3]int{{unix.IPPROTO_IP, unix.IP_TTL, 1}, {unix.IPPROTO_TCP, unix.TCP_SYNCNT, 1}} {
					if err := unix.SetsockoptInt(fd, opt[0], opt[1], opt[2]); err != nil {
						return err
					}
				}
				return unix.Connect(fd, &unix.SockaddrInet4{Port: int(at.Port()), Addr: at.Addr().As4()})
			})
			// Not ETIMEDOUT: the router's ICMP error must be matched to this socket.
			if !errors.Is(err, syscall.EHOSTUNREACH) {
				t.Errorf("%s: with a TTL of 1: got %v, want %v", pod, err, syscall.EHOSTUNREACH)
			}
		}
	})
}

func TestClientsOfOtherRangesAreKeptOut(t *testing.T) {
	everywhere(t, func(t *testing.T, l *lab, p *packets) {
		for family, name := range families {
			at := netip.AddrPortFrom(netip.MustParseAddr(addrOf["lb"][family]), 80)
			for i, s := range []Service{
				{Backends: []Backend{onPod("poda", family)}, Sources: []netip.Prefix{netip.PrefixFrom(netip.MustParseAddr(addrOf["podb"][family]), 24)}},
				{Drop: true},
			} {
				id := uint32(family*2 + i + 1)
				serve(t, p, Frontend{at, TCP, Outside}, s, id, id)
				err := l.do("out", func() error {
					kind := []int{unix.AF_INET, unix.AF_INET6}[family]
					fd, err := unix.Socket(kind, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
					if err != nil {
						return err
					}
					defer func() { _ = unix.Close(fd) }()
					if err := unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_SNDTIMEO, &unix.Timeval{Usec: 300_000}); err != nil {
						return err
					}
					if family == 0 {
						return unix.Connect(fd, &unix.SockaddrInet4{Port: 80, Addr: at.Addr().As4()})
					}
					return unix.Connect(fd, &unix.SockaddrInet6{Port: 80, Addr: at.Addr().As16()})
				})
				if !errors.Is(err, syscall.EINPROGRESS) {
					t.Errorf("%s: service %d: got %v, want no response", name, i, err)
				}
			}
		}
	})
}

// A packet with a VLAN tag also arrives on the VLAN's interface, and must be balanced there.
// Otherwise its reply would leave without the tag.
func TestTaggedPacketsAreLeftToTheirDevice(t *testing.T) {
	l := newLab(t, false)
	p := l.open(false, false, nil)
	defer l.close(p)
	to := netip.MustParseAddr(addrOf["a"][0])
	serve(t, p, Frontend{anyAddr(0), TCP, Outside}, Service{Backends: []Backend{onPod("podb", 0)}}, 1, 1)
	link := slices.Concat(l.device("a", "eth0").HardwareAddr, l.device("out", "eth0").HardwareAddr)
	for i, tag := range [][]byte{{0x81, 0x00, 0x00, 5}, {0x81, 0x00, 0xe0, 0}, nil} {
		client := netip.AddrPortFrom(netip.MustParseAddr(addrOf["out"][0]), uint16(40000+i))
		in := frame{proto: TCP, src: client, dst: netip.AddrPortFrom(to, nodePort), flags: syn, ttl: 64}.bytes()
		copy(in, link)
		l.put("out", slices.Insert(in, 12, tag...))
	}
	awaitFlow(t, p, 40002) // sent last, so the others have been processed
	if hasFlow(t, p, 40000) {
		t.Error("a VLAN packet was balanced on the parent interface")
	}
	if !hasFlow(t, p, 40001) {
		t.Error("a priority-tagged packet without a VLAN was not balanced")
	}
}

// A switch floods frames for an unknown MAC address. Only the node with that address may answer.
func TestFramesForOtherMachinesAreLeftAlone(t *testing.T) {
	l := newLab(t, false)
	p := l.open(false, false, nil)
	defer l.close(p)
	serve(t, p, Frontend{anyAddr(0), TCP, Outside}, Service{Backends: []Backend{onPod("podb", 0)}}, 1, 1)
	client, to := netip.MustParseAddr(addrOf["out"][0]), netip.AddrPortFrom(netip.MustParseAddr(addrOf["a"][0]), nodePort)
	for i, mac := range []net.HardwareAddr{{2, 0, 0, 0, 0, 0x99}, l.device("a", "eth0").HardwareAddr} {
		in := frame{proto: TCP, src: netip.AddrPortFrom(client, uint16(40000+i)), dst: to, flags: syn, ttl: 64}.bytes()
		copy(in, slices.Concat(mac, l.device("out", "eth0").HardwareAddr))
		l.put("out", in)
	}
	awaitFlow(t, p, 40001) // sent last, so the other has been processed
	if hasFlow(t, p, 40000) {
		t.Error("a frame for another machine was balanced")
	}
}

// hasFlow reports whether a connection from the client's port is tracked.
func hasFlow(t *testing.T, p *packets, port uint16) bool {
	t.Helper()
	for k := range flows(t, p) {
		if k.SrcPort == order(port) {
			return true
		}
	}
	return false
}

func awaitFlow(t *testing.T, p *packets, port uint16) {
	t.Helper()
	for start := time.Now(); !hasFlow(t, p, port); {
		if time.Since(start) > patience {
			t.Fatal("no packet arrived")
		}
	}
}

// put sends a raw frame through eth0.
func (l *lab) put(ns string, frame []byte) {
	l.t.Helper()
	to := &unix.SockaddrLinklayer{Ifindex: l.device(ns, "eth0").Index}
	err := l.do(ns, func() error {
		fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, 0)
		if err != nil {
			return err
		}
		return errors.Join(unix.Sendto(fd, frame, 0, to), unix.Close(fd))
	})
	if err != nil {
		l.t.Fatal(err)
	}
}

// A fragmented datagram reaches the backend, even if a fragment is too large for the path: it may
// be fragmented again.
func TestLargeDatagramsReachBackends(t *testing.T) {
	everywhere(t, func(t *testing.T, l *lab, p *packets) { askBothPods(t, l, p, 4000, func(string) {}) })
}

// An interface whose qdisc cannot hold both programs is reported and gets neither. The others are
// served.
func TestForeignQdiscIsReported(t *testing.T) {
	l := newLab(t, false)
	p := l.open(true, false, nil)
	defer l.close(p)
	for _, name := range []string{"eth1", "eth2"} {
		l.in("a", "ip link add "+name+" type bridge")
	}
	l.in("a", "tc qdisc add dev eth1 ingress")
	err := l.do("a", func() error { return p.setDevices([]string{"eth1", "eth2", "eth0"}, nil) })
	if err == nil || !strings.Contains(err.Error(), "moot_uplink_in to eth1: add clsact qdisc: another program created an ingress qdisc") || strings.Contains(err.Error(), "eth2") {
		t.Errorf("with an ingress qdisc: %v", err)
	}
	for name, want := range map[string]bool{"eth0": true, "eth1": false, "eth2": true} {
		if out := l.in("a", "tc filter show dev "+name+" ingress"); strings.Contains(out, "moot_uplink_in") != want || strings.Contains(out, "moot_uplink_out") {
			t.Errorf("filters of %s:\n%s", name, out)
		}
	}
}
