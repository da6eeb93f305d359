package ebpf

import (
	"net/netip"
	"testing"
	"time"
)

// Connections are deleted as soon as the programs ignore them, and not before.
func TestFinishedConnectionsExpire(t *testing.T) {
	l := newLab(t, false)
	p := l.open(false, false, nil)
	defer l.close(p)
	const mark = 4242 // no packet in this test has this sequence number
	port := uint16(40000)
	for _, proto := range []Protocol{TCP, UDP} {
		front := Frontend{netip.AddrPortFrom(netip.MustParseAddr(addrOf["lb"][0]), 80), proto, Outside}
		serve(t, p, front, Service{Backends: []Backend{onPod("podb", 0)}}, uint32(proto), uint32(proto))
		for state := range uint8(stateReset * 2) {
			lifetime := flow{State: state}.lifetime(proto)
			for _, quiet := range []time.Duration{lifetime / 2, lifetime * 3 / 2} {
				if monotonic(t) < uint64(quiet) {
					continue // the machine's uptime is too short
				}
				port++
				packet := frame{proto: proto, src: netip.AddrPortFrom(netip.MustParseAddr(addrOf["out"][0]), port), dst: front.Addr, flags: syn}
				l.send(p, packet)
				over := quiet > lifetime
				quieten := func() {
					for key, f := range flows(t, p) {
						f.State, f.SYN, f.Seen = state, mark, monotonic(t)-uint64(quiet)
						put(t, p, "moot_flows", key, f)
					}
				}
				quieten()
				packet.flags = ack
				l.send(p, packet)
				for _, f := range flows(t, p) {
					if (f.SYN != mark) != over {
						t.Errorf("%s in state %d, idle for %v: want the programs to use the entry: %t", proto, state, quiet, !over)
					}
				}
				quieten()
				want := 0
				if over {
					want = 2
				}
				if n, err := p.expire(); n != want || err != nil || len(flows(t, p)) != 2-want {
					t.Errorf("%s in state %d, idle for %v: %d entries expired, %v; want %d", proto, state, quiet, n, err, want)
				}
				for key := range flows(t, p) {
					if err := p.coll.Maps["moot_flows"].Delete(key); err != nil {
						t.Fatal(err)
					}
				}
			}
		}
	}
}
