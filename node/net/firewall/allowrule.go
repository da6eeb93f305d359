package firewall

import (
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"
	"strconv"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/userdata"
	"golang.org/x/sys/unix"
)

// Pods describes the pod traffic to allow.
type Pods struct {
	Networks []netip.Prefix // of all pods in the cluster
	APIPort  int            // where the node's API server listens
}

// Ports of a node that are the same everywhere.
const (
	dnsPort     = 53
	KubeletPort = 10250 // metrics are read from it
)

// allowRule is one of Moot's accept rules.
type allowRule struct {
	network  netip.Prefix // of pods
	to       bool         // matches the destination, not the source
	protocol string       // tcp, udp, or empty for any
	port     int          // only with a protocol
}

// allowRules returns the rules that an input or forward chain needs.
func (p Pods) allowRules(network netip.Prefix, forward bool) []allowRule {
	if forward {
		return []allowRule{{network: network}, {network: network, to: true}}
	}
	return []allowRule{
		{network: network, protocol: "udp", port: dnsPort},
		{network: network, protocol: "tcp", port: dnsPort},
		{network: network, protocol: "tcp", port: p.APIPort},
		{network: network, protocol: "tcp", port: KubeletPort},
	}
}

// notePrefix starts the comment of each of Moot's rules.
const notePrefix = "moot pods"

// note returns the comment that identifies the rule.
func (p allowRule) note() string {
	direction := "from"
	if p.to {
		direction = "to"
	}
	note := fmt.Sprintf("%s: %s %s", notePrefix, direction, p.network)
	if p.protocol != "" {
		note += fmt.Sprintf(" to %s port %d", p.protocol, p.port)
	}
	return note
}

// iptables returns the rule as arguments for iptables.
func (p allowRule) iptables() []string {
	args := []string{"-s", p.network.String()}
	if p.to {
		args[0] = "-d"
	}
	if p.protocol != "" {
		args = append(args, "-p", p.protocol, "--dport", strconv.Itoa(p.port))
	}
	return append(args, "-m", "comment", "--comment", p.note(), "-j", "ACCEPT")
}

const register = 1 // holds what the rules compare

// nftables returns the rule in the kernel's format.
func (p allowRule) nftables(c *nftables.Chain) *nftables.Rule {
	family, offset := byte(unix.NFPROTO_IPV4), uint32(12) // of the source address
	size := uint32(net.IPv4len)
	if p.network.Addr().Is6() {
		family, offset, size = unix.NFPROTO_IPV6, 8, net.IPv6len
	}
	if p.to {
		offset += size
	}
	var exprs []expr.Any
	if c.Table.Family == nftables.TableFamilyINet { // other tables do not need it, and nft 1.0 would fail to list them
		exprs = append(exprs,
			&expr.Meta{Key: expr.MetaKeyNFPROTO, Register: register},
			&expr.Cmp{Op: expr.CmpOpEq, Register: register, Data: []byte{family}},
		)
	}
	exprs = append(exprs,
		&expr.Payload{DestRegister: register, Base: expr.PayloadBaseNetworkHeader, Offset: offset, Len: size},
		&expr.Bitwise{
			SourceRegister: register, DestRegister: register, Len: size,
			Mask: net.CIDRMask(p.network.Bits(), int(size)*8), Xor: make([]byte, size),
		},
		&expr.Cmp{Op: expr.CmpOpEq, Register: register, Data: p.network.Addr().AsSlice()},
	)
	if p.protocol != "" {
		number := byte(unix.IPPROTO_TCP)
		if p.protocol == "udp" {
			number = unix.IPPROTO_UDP
		}
		exprs = append(exprs,
			&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: register},
			&expr.Cmp{Op: expr.CmpOpEq, Register: register, Data: []byte{number}},
			&expr.Payload{DestRegister: register, Base: expr.PayloadBaseTransportHeader, Offset: 2, Len: 2},
			&expr.Cmp{Op: expr.CmpOpEq, Register: register, Data: binary.BigEndian.AppendUint16(nil, uint16(p.port))},
		)
	}
	return &nftables.Rule{
		Table: c.Table, Chain: c, UserData: userdata.AppendString(nil, userdata.TypeComment, p.note()),
		Exprs: append(exprs, &expr.Counter{}, &expr.Verdict{Kind: expr.VerdictAccept}),
	}
}

func isOurs(note string) bool { return strings.HasPrefix(note, notePrefix) }
