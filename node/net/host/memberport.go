package host

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

const membersChain = "members"

// BlockMemberPorts drops packets from subnets, the node's pod networks, to the ports of members. It
// also drops packets from any pod in clusters to the port own, at every address of this node.
func BlockMemberPorts(subnets, clusters []netip.Prefix, own int, members []netip.AddrPort) error {
	conn, err := nftables.New()
	if err != nil {
		return fmt.Errorf("open nftables: %w", err)
	}
	members = slices.SortedFunc(slices.Values(members), func(a, b netip.AddrPort) int {
		return cmp.Or(cmp.Compare(a.Port(), b.Port()), a.Addr().Compare(b.Addr()))
	})
	members = slices.Compact(members)
	for _, subnet := range subnets {
		f := familyOf(subnet.Addr())
		chain := f.chain(membersChain, nftables.ChainTypeFilter, nftables.ChainHookPrerouting, nftables.ChainPriorityFilter)
		have, err := rulesOf(conn, chain)
		if err != nil {
			return err
		}
		note := fmt.Sprintf("%s %x", subnet, sha256.Sum256(fmt.Append(nil, clusters, own, members)))
		if len(have) > 0 && comment(have[0]) == note {
			continue
		}
		conn.AddTable(f.table)
		conn.AddChain(chain)
		conn.FlushChain(chain)
		for _, c := range clusters {
			if f.is(c.Addr()) {
				f.dropTo(conn, chain, own, note, append(within(f.src, c, expr.CmpOpEq),
					&expr.Fib{Register: registerA, FlagDADDR: true, ResultADDRTYPE: true},
					&expr.Cmp{Op: expr.CmpOpEq, Register: registerA, Data: binaryutil.NativeEndian.PutUint32(unix.RTN_LOCAL)}))
			}
		}
		for rest := members; len(rest) > 0; {
			number := rest[0].Port()
			same := len(rest)
			if i := slices.IndexFunc(rest, func(m netip.AddrPort) bool { return m.Port() != number }); i > 0 {
				same = i
			}
			if err := f.blockPort(conn, chain, subnet, rest[:same], note); err != nil {
				return err
			}
			rest = rest[same:]
		}
	}
	if err := conn.Flush(); err != nil {
		return fmt.Errorf("block pods from the members' port: %w", err)
	}
	return nil
}

// blockPort adds the rule for members that use the same port.
func (f family) blockPort(conn *nftables.Conn, chain *nftables.Chain, subnet netip.Prefix, members []netip.AddrPort, note string) error {
	var elements []nftables.SetElement
	for _, m := range members {
		if f.is(m.Addr()) {
			elements = append(elements, nftables.SetElement{Key: m.Addr().AsSlice()})
		}
	}
	if len(elements) == 0 {
		return nil
	}
	set := &nftables.Set{Table: f.table, Anonymous: true, Constant: true, KeyType: f.address}
	if err := conn.AddSet(set, elements); err != nil {
		return fmt.Errorf("create set of members: %w", err)
	}
	f.dropTo(conn, chain, int(members[0].Port()), note, append(within(f.src, subnet, expr.CmpOpEq), inSet(f.dst, set)...))
	return nil
}

// dropTo drops TCP and UDP packets to a port. Both headers have the port at the same offset.
func (f family) dropTo(conn *nftables.Conn, chain *nftables.Chain, number int, note string, match []expr.Any) {
	conn.AddRule(&nftables.Rule{Table: f.table, Chain: chain, UserData: noteData(note), Exprs: append(match,
		&expr.Payload{DestRegister: registerA, Base: expr.PayloadBaseTransportHeader, Offset: 2, Len: 2},
		&expr.Cmp{Op: expr.CmpOpEq, Register: registerA, Data: port(number)},
		&expr.Counter{}, &expr.Verdict{Kind: expr.VerdictDrop},
	)})
}
