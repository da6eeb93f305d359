package host

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
)

// Table is the name of the pods' table, once for IPv4 and once for IPv6.
const Table = "moot_cni"

const (
	masqueradeChain = "leaving" // "masquerade" is an nft keyword
	maxNote         = 128       // the longest comment that nft prints
)

func (f family) leaving() *nftables.Chain {
	return f.chain(masqueradeChain, nftables.ChainTypeNAT, nftables.ChainHookPostrouting, nftables.ChainPriorityNATSource)
}

// Masquerade replaces the source of packets from subnets with the node's address, unless they go to
// clusters or a multicast group. subnets are the node's pod networks, at most one per family.
// Packets to this node's own addresses are not affected. Packets to other nodes' addresses are
// masqueraded, because only traffic between pods is sure to be routed back.
func Masquerade(subnets, clusters []netip.Prefix) error {
	conn, err := nftables.New()
	if err != nil {
		return fmt.Errorf("open nftables: %w", err)
	}
	for _, subnet := range subnets {
		f := familyOf(subnet.Addr())
		kept := slices.DeleteFunc(slices.Clone(clusters), func(c netip.Prefix) bool { return !f.is(c.Addr()) })
		chain := f.leaving()
		have, err := rulesOf(conn, chain)
		if err != nil {
			return err
		}
		note := noteOf(subnet, kept)
		if len(have) == 1 && comment(have[0]) == note {
			continue
		}
		conn.AddTable(f.table)
		conn.AddChain(chain)
		conn.FlushChain(chain)
		match := within(f.src, subnet, expr.CmpOpEq)
		for _, p := range append(kept, f.multicast) {
			match = append(match, within(f.dst, p, expr.CmpOpNeq)...)
		}
		conn.AddRule(&nftables.Rule{
			Table: f.table, Chain: chain, Exprs: append(match, &expr.Masq{}), UserData: noteData(note),
		})
	}
	if err := conn.Flush(); err != nil {
		return fmt.Errorf("set masquerading: %w", err)
	}
	return nil
}

// Clear removes the pods' tables, including the plugin's rules. No pod may still use this network.
func Clear() error {
	conn, err := nftables.New()
	if err != nil {
		return fmt.Errorf("open nftables: %w", err)
	}
	for _, f := range families() {
		// Add the table first, because deleting a missing table fails.
		conn.DelTable(conn.AddTable(f.table))
	}
	if err := conn.Flush(); err != nil {
		return fmt.Errorf("remove nftables tables %s: %w", Table, err)
	}
	return nil
}

func noteOf(subnet netip.Prefix, kept []netip.Prefix) string {
	parts := []string{subnet.String(), "leaving"}
	for _, p := range kept {
		parts = append(parts, p.String())
	}
	note := strings.Join(parts, " ")
	return note[:min(len(note), maxNote)]
}

// Masquerades reports whether the rules for subnets exist.
func Masquerades(subnets []netip.Prefix) (bool, error) {
	conn, err := nftables.New()
	if err != nil {
		return false, fmt.Errorf("open nftables: %w", err)
	}
	for _, subnet := range subnets {
		rules, err := rulesOf(conn, familyOf(subnet.Addr()).leaving())
		if err != nil {
			return false, err
		}
		if !slices.ContainsFunc(rules, func(r *nftables.Rule) bool {
			return strings.HasPrefix(comment(r), subnet.String()+" ")
		}) {
			return false, nil
		}
	}
	return true, nil
}
