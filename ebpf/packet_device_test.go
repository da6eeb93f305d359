package ebpf

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/vishvananda/netlink"
)

// An interface that is recreated with the same name is served again, with the same index or
// another.
func TestRecreatedInterfacesAreServed(t *testing.T) {
	for _, attach := range []string{"tcx", "clsact", "xdp"} {
		t.Run(attach, func(t *testing.T) {
			l := newLab(t, false)
			l.xdp = attach == "xdp"
			l.servers("poda")
			p := l.open(attach == "clsact", false, nil)
			defer l.close(p)
			for family := range families {
				serve(t, p, Frontend{anyAddr(family), TCP, Outside}, Service{Backends: []Backend{onPod("poda", family)}}, uint32(family+1), uint32(family+1))
			}
			for _, index := range []string{"70", "70", "71"} {
				l.in("a", "ip link del eth0", "ip link add eth0 index "+index+" address 02:00:00:00:01:01 type veth peer name port-a netns "+l.tag+"lan")
				l.in("lan", "ip link set port-a master lan up")
				l.in("a", "ip link set eth0 up", "ip addr add "+addrOf["a"][0]+"/24 dev eth0", "ip addr add "+addrOf["a"][1]+"/64 dev eth0 nodad")
				if is := l.device("a", "eth0").Index; fmt.Sprint(is) != index {
					t.Fatalf("eth0 has index %d, want %s", is, index)
				}
				if err := l.do("a", func() error { return p.setDevices([]string{"eth0"}, nil) }); err != nil {
					t.Fatal(err)
				}
				for family, name := range families {
					conn, _, who, _, err := l.hello(netip.AddrPortFrom(netip.MustParseAddr(addrOf["a"][family]), nodePort))
					if err != nil || who != "poda" {
						t.Fatalf("%s via eth0 with index %s: got %s, %v; want poda", name, index, who, err)
					}
					_ = conn.Close()
				}
				if out := l.in("a", "ip link show dev eth0"); strings.Contains(out, "prog/xdp") != l.xdp {
					t.Errorf("wrong XDP state with index %s:\n%s", index, out)
				}
			}
		})
	}
}

// A driver that rejects the XDP program may have reset the link, so the attempt must not be
// repeated at every sync.
func TestFailedXDPIsNotRetried(t *testing.T) {
	l := newLab(t, false)
	l.xdp = true
	// Drivers reject the program at this MTU.
	l.in("lan", "ip link set port-a mtu 9000")
	l.in("a", "ip link set eth0 mtu 9000")
	p := l.open(false, false, nil)
	defer l.close(p)
	index := l.device("a", "eth0").Index
	first := p.refused[index]
	if !first.byKernel {
		t.Fatalf("the kernel did not reject the program: %+v", first)
	}
	look := func() error { return p.setDevices([]string{"eth0"}, nil) }
	prog := p.xdp
	p.xdp = p.coll.Programs["moot_uplink_in"] // no driver accepts this, so a retry would change the error
	if err := l.do("a", look); err != nil || p.refused[index] != first {
		t.Errorf("the attach was retried: got %+v, %v; want %+v", p.refused[index], err, first)
	}
	p.xdp = prog
	l.in("lan", "ip link set port-a mtu 1500")
	l.in("a", "ip link set eth0 mtu 1500")
	if err := l.do("a", look); err != nil || len(p.refused) > 0 {
		t.Errorf("still rejected with a smaller MTU: %+v, %v", p.refused, err)
	}
	err := l.do("a", func() error {
		dev, err := netlink.LinkByName("eth0")
		if err == nil && (dev.Attrs().Xdp == nil || !dev.Attrs().Xdp.Attached) {
			err = errors.New("no XDP program is attached")
		}
		return err
	})
	if err != nil {
		t.Error(err)
	}
}

// tunnel connects the external client and node a through interfaces without an Ethernet header,
// like a VPN. It returns the node's addresses there.
func (l *lab) tunnel() [2]netip.Addr {
	l.t.Helper()
	var ends []*os.File
	for _, ns := range []string{"out", "a"} {
		dev := &netlink.Tuntap{LinkAttrs: netlink.LinkAttrs{Name: "vpn"}, Mode: netlink.TUNTAP_MODE_TUN, Flags: netlink.TUNTAP_NO_PI, Queues: 1}
		if err := l.do(ns, func() error { return netlink.LinkAdd(dev) }); err != nil {
			l.t.Fatal(err)
		}
		ends = append(ends, dev.Fds[0])
	}
	var both sync.WaitGroup
	for i, from := range ends {
		both.Go(func() {
			packet := make([]byte, 65536)
			for {
				n, err := from.Read(packet)
				if errors.Is(err, os.ErrClosed) {
					return
				}
				if err == nil {
					_, _ = ends[1-i].Write(packet[:n]) // it may be down or gone
				}
			}
		})
	}
	l.t.Cleanup(func() {
		for _, f := range ends {
			_ = f.Close()
		}
		both.Wait()
	})
	for ns, host := range map[string]string{"out": "9", "a": "1"} {
		l.in(ns, "ip link set vpn up", "ip addr add 10.99.0."+host+"/24 dev vpn", "ip addr add fd99:1::"+host+"/64 dev vpn nodad")
	}
	return [2]netip.Addr{netip.MustParseAddr("10.99.0.1"), netip.MustParseAddr("fd99:1::1")}
}

// Clients that connect through a VPN or another tunnel also reach Services.
func TestInterfacesWithoutEthernetAreServed(t *testing.T) {
	everywhere(t, func(t *testing.T, l *lab, p *packets) {
		node := l.tunnel()
		var overlay []string
		if l.overlay {
			overlay = []string{"vx"}
		}
		if err := l.do("a", func() error { return p.setDevices([]string{"eth0", "vpn"}, overlay) }); err != nil {
			t.Fatal(err)
		}
		id := uint32(0)
		for family, name := range families {
			put(t, p, "moot_addresses", node[family].As16(), uint8(1))
			at := netip.AddrPortFrom(node[family], nodePort)
			for _, pod := range []string{"poda", "podb"} {
				id++
				s := Service{Backends: []Backend{onPod(pod, family)}}
				serve(t, p, Frontend{anyAddr(family), TCP, Outside}, s, 1+uint32(family), id)
				serve(t, p, Frontend{anyAddr(family), UDP, Outside}, s, 11+uint32(family), id+100)
				conn, r, who, client, err := l.hello(at)
				if err != nil {
					t.Errorf("%s %s: %v", name, pod, err)
					continue
				}
				if kept := client == conn.LocalAddr().String(); who != pod || kept != (pod == "poda") {
					t.Errorf("%s: %s answered and saw client %s; the client's address is %s", name, who, client, conn.LocalAddr())
				}
				if err := echo(conn, r, 1<<20); err != nil {
					t.Errorf("%s %s: large transfer: %v", name, pod, err)
				}
				_ = conn.Close()
				u, err := l.dial("udp", at)
				if err != nil {
					t.Fatal(err)
				}
				if who, err := ask(u, "some words"); err != nil || who != pod {
					t.Errorf("%s: datagram to %s: %s, %v", name, pod, who, err)
				}
				_ = u.Close()
			}
			serve(t, p, Frontend{anyAddr(family), TCP, Outside}, Service{}, 1+uint32(family), id+200)
			if conn, err := l.dial("tcp", at); !errors.Is(err, syscall.ECONNREFUSED) {
				t.Errorf("%s: connect without a backend: %v, %v", name, conn, err)
			}
		}
	})
}
