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

// Pods are who must pass.
type Pods struct {
	Networks []netip.Prefix // of all pods in the cluster
	APIPort  int            // where the node's API server listens
}

// Ports of a node that are the same everywhere.
const (
	dnsPort     = 53
	KubeletPort = 10250 // metrics are read from it
)

// passage is what one of our rules accepts.
type passage struct {
	network  netip.Prefix // of pods
	to       bool         // packets to pods, else from them
	protocol string       // tcp, udp or, for any, empty
	port     int          // with a protocol
}

// passages are the rules that a chain needs: to the node, or through it.
func (p Pods) passages(network netip.Prefix, forward bool) []passage {
	if forward {
		return []passage{{network: network}, {network: network, to: true}}
	}
	return []passage{
		{network: network, protocol: "udp", port: dnsPort},
		{network: network, protocol: "tcp", port: dnsPort},
		{network: network, protocol: "tcp", port: p.APIPort},
		{network: network, protocol: "tcp", port: KubeletPort},
	}
}

// notePrefix begins the comments of our rules.
const notePrefix = "moot pods"

// note is the comment by which the rule is known.
func (p passage) note() string {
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

// iptables is the rule as iptables takes it.
func (p passage) iptables() []string {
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

// nftables is the rule as the kernel takes it.
func (p passage) nftables(c *nftables.Chain) *nftables.Rule {
	family, offset := byte(unix.NFPROTO_IPV4), uint32(12) // of the source address
	size := uint32(net.IPv4len)
	if p.network.Addr().Is6() {
		family, offset, size = unix.NFPROTO_IPV6, 8, net.IPv6len
	}
	if p.to {
		offset += size
	}
	var exprs []expr.Any
	if c.Table.Family == nftables.TableFamilyINet { // elsewhere it would be idle, and nft 1.0 fails to list the table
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
			&expr.Cmp{Op: expr.CmpOpEq, Register: register, Data: binary.BigEndian.AppendUint16(nil, uint16(p.port))}, //nolint:gosec // ports are checked
		)
	}
	return &nftables.Rule{
		Table: c.Table, Chain: c, UserData: userdata.AppendString(nil, userdata.TypeComment, p.note()),
		Exprs: append(exprs, &expr.Counter{}, &expr.Verdict{Kind: expr.VerdictAccept}),
	}
}

func isOurs(note string) bool { return strings.HasPrefix(note, notePrefix) }
