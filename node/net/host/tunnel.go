package host

import (
	"crypto/sha256"
	"fmt"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// TunnelMark is the bit in the marks of connections and packets that go through a [Tunnel].
// kube-proxy, the CNI's portmap plugin, wg-quick and Tailscale use other bits.
const TunnelMark = 0x1000

// Tunnel selects the connections to other nodes' own addresses that go through the WireGuard
// interface, in one address family.
//
// The side that opens a connection decides, and the other side answers on the same path. So open
// connections are not affected, and a machine whose daemon has not started yet can still connect to
// the others.
type Tunnel struct {
	Device string
	Port   int          // UDP source port of the interface
	Own    netip.Addr   // this node's address; other nodes see it as the source
	Pods   netip.Prefix // this node's pods
	Nodes  []netip.Addr // the other nodes
	Except []int        // their ports that are always reached directly
	Host   bool         // also connections that this node opens itself
}

// Mark sets [TunnelMark] on the packets of these connections. Routing them is the caller's job.
// Without nodes it removes the rules.
func (t Tunnel) Mark() error {
	conn, err := nftables.New()
	if err != nil {
		return fmt.Errorf("open nftables: %w", err)
	}
	f := familyOf(t.Pods.Addr())
	afterDNAT := new(*nftables.ChainPriorityNATDest + 1)
	early := f.chain("tunnel_early", nftables.ChainTypeFilter, nftables.ChainHookPrerouting, new(*nftables.ChainPriorityRaw-1))
	arriving := f.chain("tunnel_arriving", nftables.ChainTypeFilter, nftables.ChainHookPrerouting, afterDNAT)
	local := f.chain("tunnel_local", nftables.ChainTypeRoute, nftables.ChainHookOutput, afterDNAT)
	leaving := f.chain("tunnel_leaving", nftables.ChainTypeFilter, nftables.ChainHookPostrouting, nftables.ChainPriorityMangle)
	source := f.chain("tunnel_source", nftables.ChainTypeNAT, nftables.ChainHookPostrouting, new(*nftables.ChainPriorityNATSource-1))
	opening := &nftables.Chain{Name: "tunnel_opening", Table: f.table}
	chains := []*nftables.Chain{early, arriving, local, leaving, source, opening}

	have, err := rulesOf(conn, arriving)
	if err != nil {
		return err
	}
	note := fmt.Sprintf("%.8x", sha256.Sum256(fmt.Append(nil, t)))
	if len(have) == 0 && len(t.Nodes) == 0 || len(have) > 0 && comment(have[0]) == note {
		return nil
	}
	conn.AddTable(f.table)
	for _, c := range chains {
		conn.FlushChain(conn.AddChain(c))
	}
	nodes, err := f.replaceSet(conn, "tunnel_nodes", t.Nodes)
	if err != nil {
		return err
	}
	if len(t.Nodes) == 0 {
		for _, c := range chains {
			conn.DelChain(c)
		}
		conn.DelSet(nodes)
		return flushTunnel(conn)
	}
	rule := func(c *nftables.Chain, parts ...[]expr.Any) {
		conn.AddRule(&nftables.Rule{Table: f.table, Chain: c, UserData: noteData(note), Exprs: slices.Concat(parts...)})
	}
	fromNode, toNode, fromPod := inSet(f.src, nodes), inSet(f.dst, nodes), within(f.src, t.Pods, expr.CmpOpEq)
	isNew, marked := hasBit(expr.CtKeySTATE, expr.CtStateBitNEW), hasBit(expr.CtKeyMARK, TunnelMark)
	open := []expr.Any{&expr.Verdict{Kind: expr.VerdictJump, Chain: opening.Name}}
	skip := []expr.Any{&expr.Verdict{Kind: expr.VerdictReturn}}

	// The kernel treats an established connection as new when it begins to track it. Skip those of
	// the host: their segments are too big for the interface.
	rule(opening, within(f.src, only(t.Own), expr.CmpOpEq), tcpFlags(flagSYN|flagACK, expr.CmpOpNeq, flagSYN), skip)
	rule(opening, hasPort(unix.IPPROTO_UDP, sourcePort, t.Port), skip)
	for _, number := range t.Except {
		rule(opening, hasPort(unix.IPPROTO_TCP, destinationPort, number), skip)
		rule(opening, hasPort(unix.IPPROTO_UDP, destinationPort, number), skip)
	}
	rule(opening, markConnection())

	// Firewalls that filter by the reverse path, as firewalld does, find it by the mark.
	rule(early, byDevice(expr.MetaKeyIIFNAME, t.Device), fromNode, markPacket())
	rule(arriving, isNew, byDevice(expr.MetaKeyIIFNAME, t.Device), fromNode, markConnection())
	rule(arriving, isNew, fromPod, toNode, open)
	rule(arriving, marked, toNode, markPacket())

	if t.Host {
		rule(local, isNew, within(f.src, only(t.Own), expr.CmpOpEq), toNode, open)
	}
	rule(local, marked, toNode, markPacket())
	// The kernel sends itself an ICMP error when a packet is too big for the interface. It would
	// apply that to the direct path to the node, from which the interface's MTU is derived.
	rule(local, marked, hasBit(expr.CtKeySTATE, expr.CtStateBitRELATED), byDevice(expr.MetaKeyOIFNAME, "lo"),
		[]expr.Any{&expr.Verdict{Kind: expr.VerdictDrop}})
	// Sockets size their segments by the direct path.
	rule(leaving, marked, byDevice(expr.MetaKeyOIFNAME, t.Device), clampMSS())

	// Masquerading would choose the interface's address, which is not in the allow lists of
	// servers.
	rule(source, marked, fromPod, toNode, []expr.Any{
		&expr.Immediate{Register: registerA, Data: t.Own.AsSlice()},
		&expr.NAT{Type: expr.NATTypeSourceNAT, Family: f.protocol, RegAddrMin: registerA},
	})
	return flushTunnel(conn)
}

func flushTunnel(conn *nftables.Conn) error {
	if err := conn.Flush(); err != nil {
		return fmt.Errorf("mark connections to other nodes for encryption: %w", err)
	}
	return nil
}

func (f family) replaceSet(conn *nftables.Conn, name string, addrs []netip.Addr) (*nftables.Set, error) {
	set := &nftables.Set{Table: f.table, Name: name, KeyType: f.address}
	if err := conn.AddSet(set, nil); err != nil {
		return nil, fmt.Errorf("create set %s: %w", name, err)
	}
	conn.FlushSet(set)
	for chunk := range slices.Chunk(addrs, 256) { // keeps each netlink message small enough
		var elements []nftables.SetElement
		for _, a := range chunk {
			elements = append(elements, nftables.SetElement{Key: a.AsSlice()})
		}
		if err := conn.SetAddElements(set, elements); err != nil {
			return nil, fmt.Errorf("fill set %s: %w", name, err)
		}
	}
	return set, nil
}

func byDevice(key expr.MetaKey, name string) []expr.Any {
	padded := make([]byte, unix.IFNAMSIZ)
	copy(padded, name)
	return []expr.Any{&expr.Meta{Key: key, Register: registerA}, &expr.Cmp{Op: expr.CmpOpEq, Register: registerA, Data: padded}}
}

// hasBit matches a bit of the packet's connection.
func hasBit(key expr.CtKey, bit uint32) []expr.Any {
	return []expr.Any{&expr.Ct{Key: key, Register: registerA}, maskAndFlip(bit, 0), &expr.Cmp{Op: expr.CmpOpNeq, Register: registerA, Data: make([]byte, 4)}}
}

func maskAndFlip(mask, flip uint32) expr.Any {
	return &expr.Bitwise{
		SourceRegister: registerA, DestRegister: registerA, Len: 4,
		Mask: binaryutil.NativeEndian.PutUint32(mask), Xor: binaryutil.NativeEndian.PutUint32(flip),
	}
}

func markConnection() []expr.Any {
	return []expr.Any{
		&expr.Ct{Key: expr.CtKeyMARK, Register: registerA}, maskAndFlip(^uint32(TunnelMark), TunnelMark),
		&expr.Ct{Key: expr.CtKeyMARK, Register: registerA, SourceRegister: true},
	}
}

func markPacket() []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyMARK, Register: registerA}, maskAndFlip(^uint32(TunnelMark), TunnelMark),
		&expr.Meta{Key: expr.MetaKeyMARK, Register: registerA, SourceRegister: true},
	}
}

const (
	flagSYN = 0x02
	flagACK = 0x10
)

func tcpFlags(mask byte, op expr.CmpOp, value byte) []expr.Any {
	const offset = 13
	return append(isProtocol(unix.IPPROTO_TCP),
		&expr.Payload{DestRegister: registerA, Base: expr.PayloadBaseTransportHeader, Offset: offset, Len: 1},
		&expr.Bitwise{SourceRegister: registerA, DestRegister: registerA, Len: 1, Mask: []byte{mask}, Xor: []byte{0}},
		&expr.Cmp{Op: op, Register: registerA, Data: []byte{value}},
	)
}

// clampMSS is "tcp flags syn tcp option maxseg size set rt mtu".
func clampMSS() []expr.Any {
	const optionMSS = 2
	return append(tcpFlags(flagSYN, expr.CmpOpNeq, 0),
		&expr.Rt{Register: registerA, Key: expr.RtTCPMSS},
		&expr.Byteorder{SourceRegister: registerA, DestRegister: registerA, Op: expr.ByteorderHton, Len: 2, Size: 2},
		&expr.Exthdr{SourceRegister: registerA, Op: expr.ExthdrOpTcpopt, Type: optionMSS, Offset: 2, Len: 2},
	)
}
