package host

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"syscall"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/userdata"
	"golang.org/x/sys/unix"
)

// Registers that the rules use. They are reused from one match to the next.
const (
	registerA = 1
	registerB = 2
)

// family is the part of the rules that differs between IPv4 and IPv6.
type family struct {
	table     *nftables.Table
	protocol  uint32 // AF_*
	src, dst  uint32 // where the addresses are in the network header
	address   nftables.SetDatatype
	multicast netip.Prefix
	loopback  netip.Prefix
}

// families are both, IPv4 first.
func families() [2]family {
	return [2]family{
		{
			table:    &nftables.Table{Name: Table, Family: nftables.TableFamilyIPv4},
			protocol: unix.AF_INET, src: 12, dst: 16, address: nftables.TypeIPAddr,
			multicast: netip.MustParsePrefix("224.0.0.0/4"), loopback: netip.MustParsePrefix("127.0.0.0/8"),
		},
		{
			table:    &nftables.Table{Name: Table, Family: nftables.TableFamilyIPv6},
			protocol: unix.AF_INET6, src: 8, dst: 24, address: nftables.TypeIP6Addr,
			multicast: netip.MustParsePrefix("ff00::/8"), loopback: netip.MustParsePrefix("::1/128"),
		},
	}
}

func familyOf(a netip.Addr) family {
	if a.Is6() {
		return families()[1]
	}
	return families()[0]
}

// is reports whether the address belongs to the family.
func (f family) is(a netip.Addr) bool { return a.Is6() == (f.protocol == unix.AF_INET6) }

func (f family) chain(name string, kind nftables.ChainType, hook *nftables.ChainHook, priority *nftables.ChainPriority) *nftables.Chain {
	return &nftables.Chain{Name: name, Table: f.table, Type: kind, Hooknum: hook, Priority: priority}
}

// within matches the address at the offset against a network.
func within(offset uint32, p netip.Prefix, op expr.CmpOp) []expr.Any {
	size := p.Addr().BitLen() / 8
	return []expr.Any{
		&expr.Payload{DestRegister: registerA, Base: expr.PayloadBaseNetworkHeader, Offset: offset, Len: uint32(size)},
		&expr.Bitwise{
			SourceRegister: registerA, DestRegister: registerA, Len: uint32(size),
			Mask: net.CIDRMask(p.Bits(), size*8), Xor: make([]byte, size),
		},
		&expr.Cmp{Op: op, Register: registerA, Data: p.Masked().Addr().AsSlice()},
	}
}

// only is the network of one address.
func only(a netip.Addr) netip.Prefix { return netip.PrefixFrom(a, a.BitLen()) }

// hostPort matches packets to the mapped port of the node. It excludes the gateway address: DNS
// listens there, and a pod with host port 53 must not receive the other pods' queries.
func (f family) hostPort(p PortMapping, gateway netip.Addr) []expr.Any {
	var match []expr.Any
	if ip, _ := p.address(); ip.IsValid() && !ip.IsUnspecified() {
		match = within(f.dst, only(ip), expr.CmpOpEq)
	} else {
		match = append([]expr.Any{
			&expr.Fib{Register: registerA, FlagDADDR: true, ResultADDRTYPE: true},
			&expr.Cmp{Op: expr.CmpOpEq, Register: registerA, Data: binaryutil.NativeEndian.PutUint32(unix.RTN_LOCAL)},
		}, within(f.dst, only(gateway), expr.CmpOpNeq)...)
	}
	number, _ := protocolNumber(p.Protocol)
	return append(match, hasPort(number, destinationPort, p.HostPort)...)
}

// inSet matches the address at the offset against a set.
func inSet(offset uint32, set *nftables.Set) []expr.Any {
	return []expr.Any{
		&expr.Payload{DestRegister: registerA, Base: expr.PayloadBaseNetworkHeader, Offset: offset, Len: set.KeyType.Bytes},
		&expr.Lookup{SourceRegister: registerA, SetName: set.Name, SetID: set.ID},
	}
}

func isProtocol(protocol byte) []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: registerA},
		&expr.Cmp{Op: expr.CmpOpEq, Register: registerA, Data: []byte{protocol}},
	}
}

// Offsets of the ports in the transport header.
const (
	sourcePort      = 0
	destinationPort = 2
)

func hasPort(protocol byte, offset uint32, number int) []expr.Any {
	return append(isProtocol(protocol),
		&expr.Payload{DestRegister: registerA, Base: expr.PayloadBaseTransportHeader, Offset: offset, Len: 2},
		&expr.Cmp{Op: expr.CmpOpEq, Register: registerA, Data: port(number)},
	)
}

func (f family) dnat(to netip.Addr, toPort int) []expr.Any {
	return []expr.Any{
		&expr.Immediate{Register: registerA, Data: to.AsSlice()},
		&expr.Immediate{Register: registerB, Data: port(toPort)},
		&expr.NAT{
			Type: expr.NATTypeDestNAT, Family: f.protocol,
			RegAddrMin: registerA, RegProtoMin: registerB, Specified: true,
		},
	}
}

func port(p int) []byte {
	return binary.BigEndian.AppendUint16(nil, uint16(p))
}

// protocolNumber knows the protocols that have ports, in Kubernetes' spelling
// or the lower case that runtimes use.
func protocolNumber(name string) (byte, bool) {
	switch strings.ToLower(name) {
	case "tcp":
		return unix.IPPROTO_TCP, true
	case "udp":
		return unix.IPPROTO_UDP, true
	case "sctp":
		return unix.IPPROTO_SCTP, true
	default:
		return 0, false
	}
}

func noteData(note string) []byte { return userdata.AppendString(nil, userdata.TypeComment, note) }

func comment(r *nftables.Rule) string {
	s, _ := userdata.GetString(r.UserData, userdata.TypeComment)
	return s
}

// rulesOf lists a chain's rules. A missing chain has none.
func rulesOf(conn *nftables.Conn, c *nftables.Chain) ([]*nftables.Rule, error) {
	rules, err := conn.GetRules(c.Table, c)
	if errors.Is(err, syscall.ENOENT) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("list nftables chain %s: %w", c.Name, err)
	}
	return rules, nil
}
