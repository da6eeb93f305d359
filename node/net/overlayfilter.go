package net

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"syscall"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// overlayFilterTable restricts the overlay to members, because the kernel accepts VXLAN packets
// from any sender. An attacker who can spoof a member's address still gets in, unless the nodes use
// encryption.
const (
	overlayFilterTable = "moot_overlay"
	overlayFilterChain = "input"
)

// filterRegister holds the value that the rules compare.
const filterRegister = 1

// syncOverlayFilter drops packets to the overlay's port unless they come from members. It replaces
// the table atomically.
func syncOverlayFilter(members []netip.Addr, port int) error {
	conn, err := nftables.New()
	if err != nil {
		return fmt.Errorf("open nftables: %w", err)
	}
	table := conn.AddTable(&nftables.Table{Name: overlayFilterTable, Family: nftables.TableFamilyINet})
	conn.DelTable(table)
	table = conn.AddTable(table)
	chain := conn.AddChain(&nftables.Chain{
		Name: overlayFilterChain, Table: table, Type: nftables.ChainTypeFilter,
		Hooknum: nftables.ChainHookInput, Priority: nftables.ChainPriorityRaw,
	})
	for _, f := range []struct {
		name     string
		protocol byte
		key      nftables.SetDatatype
		offset   uint32 // of the source address
		v6       bool
	}{
		{"members4", unix.NFPROTO_IPV4, nftables.TypeIPAddr, 12, false},
		{"members6", unix.NFPROTO_IPV6, nftables.TypeIP6Addr, 8, true},
	} {
		set := &nftables.Set{Table: table, Name: f.name, KeyType: f.key}
		var elements []nftables.SetElement
		for _, m := range members {
			if m.Is6() == f.v6 {
				elements = append(elements, nftables.SetElement{Key: m.AsSlice()})
			}
		}
		if err := conn.AddSet(set, nil); err != nil {
			return fmt.Errorf("create set of members: %w", err)
		}
		for chunk := range slices.Chunk(elements, 256) { // keeps each netlink message small enough
			if err := conn.SetAddElements(set, chunk); err != nil {
				return fmt.Errorf("fill set of members: %w", err)
			}
		}
		conn.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: []expr.Any{
			&expr.Meta{Key: expr.MetaKeyNFPROTO, Register: filterRegister},
			&expr.Cmp{Op: expr.CmpOpEq, Register: filterRegister, Data: []byte{f.protocol}},
			&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: filterRegister},
			&expr.Cmp{Op: expr.CmpOpEq, Register: filterRegister, Data: []byte{unix.IPPROTO_UDP}},
			&expr.Payload{DestRegister: filterRegister, Base: expr.PayloadBaseTransportHeader, Offset: 2, Len: 2},
			&expr.Cmp{Op: expr.CmpOpEq, Register: filterRegister, Data: binaryutil.BigEndian.PutUint16(uint16(port))},
			&expr.Payload{DestRegister: filterRegister, Base: expr.PayloadBaseNetworkHeader, Offset: f.offset, Len: f.key.Bytes},
			&expr.Lookup{SourceRegister: filterRegister, SetName: set.Name, SetID: set.ID, Invert: true},
			&expr.Counter{},
			&expr.Verdict{Kind: expr.VerdictDrop},
		}})
	}
	if err := conn.Flush(); err != nil {
		return fmt.Errorf("restrict the overlay to members: %w", err)
	}
	return nil
}

// hasOverlayFilter reports whether the table exists, and whether it has rules. Other programs
// sometimes flush all rules.
func hasOverlayFilter() (table, rules bool, err error) {
	conn, err := nftables.New()
	if err != nil {
		return false, false, fmt.Errorf("open nftables: %w", err)
	}
	t, err := conn.ListTableOfFamily(overlayFilterTable, nftables.TableFamilyINet)
	if errors.Is(err, syscall.ENOENT) {
		return false, false, nil
	}
	if err != nil {
		return false, false, fmt.Errorf("find nftables table %s: %w", overlayFilterTable, err)
	}
	list, err := conn.GetRules(t, &nftables.Chain{Name: overlayFilterChain, Table: t})
	if err != nil {
		return true, false, fmt.Errorf("list nftables chain %s: %w", overlayFilterChain, err)
	}
	return true, len(list) > 0, nil
}

func removeOverlayFilter() error {
	have, _, err := hasOverlayFilter()
	if err != nil || !have {
		return err
	}
	conn, err := nftables.New()
	if err != nil {
		return fmt.Errorf("open nftables: %w", err)
	}
	conn.DelTable(&nftables.Table{Name: overlayFilterTable, Family: nftables.TableFamilyINet})
	if err := conn.Flush(); err != nil && !errors.Is(err, syscall.ENOENT) {
		return fmt.Errorf("remove nftables table %s: %w", overlayFilterTable, err)
	}
	return nil
}
