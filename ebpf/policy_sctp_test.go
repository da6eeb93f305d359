package ebpf

import (
	"encoding/binary"
	"hash/crc32"
	"net"
	"testing"
	"time"
)

// sctpArrives sends one SCTP packet and reports whether it arrives. It uses raw sockets, so the
// kernel need not support SCTP.
func (g *policyLab) sctpArrives(from, to, addr string, sport, dport uint16) bool {
	g.t.Helper()
	open := func(ns string) (conn *net.IPConn) {
		err := g.do(ns, func() (err error) {
			conn, err = net.ListenIP("ip4:132", nil)
			return err
		})
		if err != nil {
			g.t.Fatal(err)
		}
		g.t.Cleanup(func() { _ = conn.Close() })
		return conn
	}
	sender, receiver := open(from), open(to)
	packet := binary.BigEndian.AppendUint32(nil, uint32(sport)<<16|uint32(dport))
	packet = append(packet, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 20, 0, 0, 0, 1, 0, 1, 0, 0, 0, 1, 0, 1, 0, 0, 0, 1) // INIT
	binary.LittleEndian.PutUint32(packet[8:], crc32.Checksum(packet, crc32.MakeTable(crc32.Castagnoli)))
	if _, err := sender.WriteToIP(packet, &net.IPAddr{IP: net.ParseIP(addr)}); err != nil {
		g.t.Fatal(err)
	}
	if err := receiver.SetReadDeadline(time.Now().Add(time.Second)); err != nil {
		g.t.Fatal(err)
	}
	_, _, err := receiver.ReadFromIP(make([]byte, 128))
	return err == nil
}

// kube-proxy masquerades the clients of an SCTP NodePort with the node's address, and their packets
// are addressed to the node. Policies must still apply to them.
func TestSCTPDoesNotPassAsTheNode(t *testing.T) {
	g := newPolicyLab(t)
	pod, node := addrOf["poda"][0], "10.42.1.1"
	g.in("a", `nft add table ip t; add chain ip t c { type nat hook postrouting priority 100; }; add rule ip t c oifname pod snat to `+node)
	g.apply(Policies{Pods: g.has(0, 0)})
	if !g.sctpArrives("out", "poda", pod, 1000, 80) || !g.sctpArrives("poda", "a", node, 1001, 30080) {
		t.Fatal("packets are lost without policies")
	}
	g.apply(Policies{Pods: g.has(1, 1)})
	if g.sctpArrives("out", "poda", pod, 1002, 80) {
		t.Error("an external client reaches a pod that denies all ingress")
	}
	if g.sctpArrives("poda", "a", node, 1003, 30080) {
		t.Error("a pod that denies all egress reaches a NodePort")
	}
	if !g.sctpArrives("a", "poda", pod, 1004, 80) || !g.sctpArrives("poda", "a", node, 80, 1004) {
		t.Error("the node does not reach its pod, or gets no answer")
	}
}
