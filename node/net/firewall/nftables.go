package firewall

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"syscall"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/userdata"
	"golang.org/x/sys/unix"
)

// Flags of a table, from linux/netfilter/nf_tables.h.
const (
	dormant = 1 << 0 // its chains see no packets
	owned   = 1 << 1 // only the process that created it may change it
)

// flags returns the table's flags. The library does not convert them from network byte order.
func flags(t *nftables.Table) uint32 {
	return binary.BigEndian.Uint32(binaryutil.NativeEndian.PutUint32(t.Flags))
}

const (
	firewalld = "firewalld" // its table
	// reloading is a table that firewalld creates briefly while it loads its rules.
	reloading = "firewalld_policy_drop"
)

// table is a table of nftables with its content.
type table struct {
	*nftables.Table
	chains []*nftables.Chain
	rules  map[string][]*nftables.Rule
}

// readTables reads the tables that filter packets to the host or through it.
func readTables(conn *nftables.Conn) ([]table, error) {
	tables, err := conn.ListTables()
	if err != nil {
		return nil, fmt.Errorf("list nftables tables: %w", err)
	}
	chains, err := conn.ListChains()
	if err != nil {
		return nil, fmt.Errorf("list nftables chains: %w", err)
	}
	var found []table
	for _, t := range tables {
		if flags(t)&dormant != 0 || t.Name == reloading || familyName(t.Family) == "" {
			continue
		}
		read := table{Table: t, rules: map[string][]*nftables.Rule{}}
		for _, c := range chains {
			if c.Table.Name == t.Name && c.Table.Family == t.Family {
				read.chains = append(read.chains, c)
			}
		}
		if !slices.ContainsFunc(read.chains, func(c *nftables.Chain) bool { return isBaseChain(c) }) {
			continue
		}
		for _, c := range read.chains {
			read.rules[c.Name], err = conn.GetRules(t, c)
			if err != nil && !errors.Is(err, syscall.ENOENT) { // the chain is being removed
				return nil, fmt.Errorf("list nftables chain %s: %w", c.Name, err)
			}
		}
		found = append(found, read)
	}
	return found, nil
}

// isBaseChain reports whether the chain filters packets to the host or through it.
func isBaseChain(c *nftables.Chain) bool {
	return c.Hooknum != nil && c.Type == nftables.ChainTypeFilter &&
		(*c.Hooknum == *nftables.ChainHookInput || *c.Hooknum == *nftables.ChainHookForward)
}

func familyName(f nftables.TableFamily) string {
	switch f {
	case nftables.TableFamilyIPv4:
		return "ip"
	case nftables.TableFamilyIPv6:
		return "ip6"
	case nftables.TableFamilyINet:
		return "inet"
	default:
		return ""
	}
}

// findNftables lists the chains that block pods, other than those in except.
func findNftables(pods Pods, except map[string]bool) ([]Obstacle, error) {
	conn, err := nftables.New()
	if err != nil {
		return nil, fmt.Errorf("open nftables: %w", err)
	}
	tables, err := readTables(conn)
	if err != nil {
		return nil, err
	}
	var found []Obstacle
	for _, t := range tables {
		t.chains = slices.DeleteFunc(t.chains, func(c *nftables.Chain) bool { return except[t.name(c)] })
		for _, network := range pods.Networks {
			if t.Family != nftables.TableFamilyINet && (t.Family == nftables.TableFamilyIPv6) != network.Addr().Is6() {
				continue
			}
			found = append(found, t.find(pods, network)...)
		}
	}
	return found, nil
}

// name returns the chain's name in nft syntax.
func (t table) name(c *nftables.Chain) string {
	return familyName(t.Family) + " " + t.Name + " " + c.Name
}

// find lists the table's chains that block the pods of one network.
func (t table) find(pods Pods, network netip.Prefix) []Obstacle {
	chains := map[string][]rule{}
	for _, c := range t.chains {
		for _, r := range t.rules[c.Name] {
			chains[c.Name] = append(chains[c.Name], parseRule(r, network.Addr().Is6()))
		}
		if c.Policy != nil && *c.Policy == nftables.ChainPolicyDrop {
			chains[c.Name] = append(chains[c.Name], rule{name: "policy drop", verdict: drops})
		}
	}
	var found []Obstacle
	for _, c := range t.chains {
		if !isBaseChain(c) {
			continue
		}
		last := dropsRest(chains, c.Name, 0)
		if last < 0 {
			continue
		}
		at := insertIndex(chains, c.Name, last)
		wanted := missing(pods.allowRules(network, *c.Hooknum == *nftables.ChainHookForward), chains[c.Name][:at])
		closed := flags(t.Table)&owned != 0
		if len(wanted) == 0 || closed && t.hasRuleFor(network) {
			continue
		}
		o := newObstacle("nftables chain "+t.name(c), chains[c.Name][last], network)
		if t.Name == firewalld {
			o.Fix = fmt.Sprintf("firewall-cmd --permanent --zone=trusted --add-source=%s && firewall-cmd --reload", network)
		}
		if !closed {
			o.open = func(context.Context) error { return insert(c, wanted, chains[c.Name][at].handle) }
		}
		found = append(found, o)
	}
	return found
}

// insert adds rules before the rule with the given handle, or at the end if that is 0.
func insert(c *nftables.Chain, allowRules []allowRule, before uint64) error {
	conn, err := nftables.New()
	if err != nil {
		return fmt.Errorf("open nftables: %w", err)
	}
	for _, p := range allowRules {
		r := p.nftables(c)
		if before == 0 {
			conn.AddRule(r)
			continue
		}
		r.Position = before
		conn.InsertRule(r)
	}
	if err := conn.Flush(); err != nil {
		return fmt.Errorf("add rules to nftables chain %s %s: %w", c.Table.Name, c.Name, err)
	}
	return nil
}

// parseRule interprets a rule for packets of one address family.
func parseRule(r *nftables.Rule, v6 bool) rule {
	out := rule{name: fmt.Sprintf("rule with handle %d", r.Handle), handle: r.Handle}
	out.note, _ = userdata.GetString(r.UserData, userdata.TypeComment)
	if len(r.Exprs) > 0 {
		_, out.logs = r.Exprs[len(r.Exprs)-1].(*expr.Log)
	}
	var asked expr.MetaKey // what the next comparison is about
	known := false
	for _, e := range r.Exprs {
		switch e := e.(type) {
		case *expr.Counter, *expr.Log:
		case *expr.Meta:
			asked, known = e.Key, true
		case *expr.Cmp:
			switch {
			case !known || e.Op != expr.CmpOpEq || len(e.Data) != 1:
				return out
			case asked == expr.MetaKeyNFPROTO && (e.Data[0] == unix.NFPROTO_IPV6) == v6:
			case asked == expr.MetaKeyL4PROTO && (e.Data[0] == unix.IPPROTO_TCP || e.Data[0] == unix.IPPROTO_UDP):
				out.partial = true
			default:
				return out
			}
			known = false
		case *expr.Reject:
			out.verdict = drops
		case *expr.Verdict:
			out.verdict, out.final = verdictName(e), e.Kind == expr.VerdictGoto
		default:
			return out
		}
	}
	return out
}

func verdictName(v *expr.Verdict) string {
	switch v.Kind {
	case expr.VerdictDrop:
		return drops
	case expr.VerdictReturn:
		return returns
	case expr.VerdictJump, expr.VerdictGoto:
		return v.Chain
	case expr.VerdictContinue, expr.VerdictBreak:
		return ""
	default: // accepted, or a program decides
		return accepts
	}
}

// hasRuleFor reports whether the table has a rule for exactly this source network. Then its owner
// has already decided about pod traffic.
func (t table) hasRuleFor(network netip.Prefix) bool {
	offset, address := uint32(12), network.Addr().AsSlice()
	if network.Addr().Is6() {
		offset = 8
	}
	for _, rules := range t.rules {
		for _, r := range rules {
			source := false
			for _, e := range r.Exprs {
				switch e := e.(type) {
				case *expr.Payload:
					source = e.Base == expr.PayloadBaseNetworkHeader && e.Offset == offset
				case *expr.Cmp: // for a prefix of whole bytes, nft loads only these bytes
					if source && e.Op == expr.CmpOpEq && len(e.Data)*8 >= network.Bits() && bytes.HasPrefix(address, e.Data) {
						return true
					}
				}
			}
		}
	}
	return false
}

// ownNftables lists Moot's rules.
func ownNftables(conn *nftables.Conn) ([]*nftables.Rule, error) {
	tables, err := readTables(conn)
	if err != nil {
		return nil, err
	}
	var found []*nftables.Rule
	for _, t := range tables {
		for _, c := range t.chains {
			for _, r := range t.rules[c.Name] {
				if note, _ := userdata.GetString(r.UserData, userdata.TypeComment); isOurs(note) {
					found = append(found, r)
				}
			}
		}
	}
	return found, nil
}

func clearNftables() error {
	conn, err := nftables.New()
	if err != nil {
		return fmt.Errorf("open nftables: %w", err)
	}
	rules, err := ownNftables(conn)
	if err != nil {
		return err
	}
	for _, r := range rules {
		if err := conn.DelRule(r); err != nil {
			return fmt.Errorf("remove rule of nftables chain %s: %w", r.Chain.Name, err)
		}
	}
	if err := conn.Flush(); err != nil {
		return fmt.Errorf("remove rules from nftables: %w", err)
	}
	return nil
}
