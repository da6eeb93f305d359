package loadbalancer

import (
	"errors"
	"fmt"
	"hash/fnv"
	"net/netip"
	"slices"
	"strings"

	"go4.org/netipx"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"
	utilnet "k8s.io/utils/net"
)

// Pool is a set of addresses that nodes announce for Services. The zero value is empty. It
// implements a repeatable flag.
type Pool struct{ set *netipx.IPSet }

// Type names the values of the flag.
func (p *Pool) Type() string { return "addresses" }

// String lists the ranges of the pool, with commas between them, as Set reads them.
func (p *Pool) String() string {
	var words []string
	for _, r := range p.ranges() {
		if r.From() == r.To() {
			words = append(words, r.From().String())
			continue
		}
		words = append(words, r.String())
	}
	return strings.Join(words, ",")
}

// Set adds addresses, ranges and networks, with commas between them.
func (p *Pool) Set(text string) error {
	var all netipx.IPSetBuilder
	all.AddSet(p.orEmpty())
	parts := strings.Split(text, ",")
	for _, part := range parts {
		if part = strings.Trim(part, ` "`); part == "" {
			continue
		}
		r, err := parseRange(part)
		if err != nil && len(parts) > 1 {
			err = fmt.Errorf("%s: %w", part, err)
		}
		if err != nil {
			return err
		}
		all.AddRange(r)
	}
	set, err := all.IPSet()
	if err != nil {
		return fmt.Errorf("join ranges: %w", err)
	}
	p.set = set
	return nil
}

func parseRange(text string) (netipx.IPRange, error) {
	var r netipx.IPRange
	first, last, isRange := strings.Cut(text, "-")
	switch {
	case isRange:
		from, err := netip.ParseAddr(strings.TrimSpace(first))
		to, lastErr := netip.ParseAddr(strings.TrimSpace(last))
		if errors.Join(err, lastErr) != nil {
			return r, errors.New("not a range of addresses; write it like 192.0.2.50-192.0.2.60")
		}
		from, to = from.Unmap(), to.Unmap()
		switch {
		case from.Is4() != to.Is4():
			return r, errors.New("one end is an IPv4 address and the other an IPv6 address")
		case to.Less(from):
			return r, errors.New("ends before it begins")
		}
		r = netipx.IPRangeFrom(from, to)
	case strings.Contains(text, "/"):
		network, err := netip.ParsePrefix(text)
		if err != nil {
			return r, errors.New("not a network; write it like 192.0.2.48/28")
		}
		if network != network.Masked() {
			return r, fmt.Errorf("has host bits set; did you mean %s?", network.Masked())
		}
		r = netipx.RangeOfPrefix(network)
	default:
		addr, err := netip.ParseAddr(text)
		if err != nil {
			return r, errors.New("not an address, a network or a range; write it like 192.0.2.50, 192.0.2.48/28 or 192.0.2.50-192.0.2.60")
		}
		r = netipx.IPRangeFrom(addr.Unmap(), addr.Unmap())
	}
	for _, addr := range []netip.Addr{r.From(), r.To()} {
		if addr.Zone() != "" || addr.IsUnspecified() || addr.IsLoopback() || addr.IsMulticast() || addr.IsLinkLocalUnicast() {
			return r, fmt.Errorf("%s cannot be an address of a Service", addr)
		}
	}
	return r, nil
}

// PoolOf returns the union of the Nodes' [PoolAnnotation]. It skips values that it cannot parse,
// because a later version may have written them.
func PoolOf(nodes ...*corev1.Node) Pool {
	var p Pool
	for _, n := range nodes {
		_ = p.Set(n.Annotations[PoolAnnotation])
	}
	return p
}

func (p *Pool) orEmpty() *netipx.IPSet {
	if p.set == nil {
		return &netipx.IPSet{}
	}
	return p.set
}

func (p *Pool) ranges() []netipx.IPRange { return p.orEmpty().Ranges() }

// Empty reports whether the pool has no addresses.
func (p *Pool) Empty() bool { return len(p.ranges()) == 0 }

// Contains reports whether the pool has the address.
func (p *Pool) Contains(a netip.Addr) bool { return p.orEmpty().Contains(a) }

// Overlaps reports whether the pool has an address of the network.
func (p *Pool) Overlaps(network netip.Prefix) bool { return p.orEmpty().OverlapsPrefix(network) }

// Has reports whether the pool has addresses of the family.
func (p *Pool) Has(family corev1.IPFamily) bool { return len(p.networks(family)) > 0 }

func (p *Pool) networks(family corev1.IPFamily) []netip.Prefix {
	var out []netip.Prefix
	for _, network := range p.orEmpty().Prefixes() {
		if familyOf(network.Addr()) == family {
			out = append(out, network)
		}
	}
	return out
}

// Serves reports whether a Service that passes the function [Serves] gets pool addresses rather
// than node addresses. A Service without a class does if the pool has addresses of its families,
// unless it requests only addresses outside the pool.
func (p *Pool) Serves(s *corev1.Service) bool {
	if class := s.Spec.LoadBalancerClass; class != nil {
		return *class == PoolClass
	}
	if !slices.ContainsFunc(s.Spec.IPFamilies, p.Has) {
		return false
	}
	asked, err := Requested(s)
	return err != nil || len(asked) == 0 || slices.ContainsFunc(asked, p.Contains)
}

// largest bounds how many addresses of one network are tried.
const largest = 32 // bits

// pick returns a free address of the family, or the zero Addr. The search starts at a hash of the
// Service's UID. Leaders on two sides of a partition therefore usually give a Service the same
// address, and rarely give one address to two Services.
func (p *Pool) pick(id types.UID, family corev1.IPFamily, used func(netip.Addr) bool) netip.Addr {
	networks := p.networks(family)
	var total uint64
	sizes := make([]uint64, len(networks))
	for i, network := range networks {
		sizes[i] = 1 << min(network.Addr().BitLen()-network.Bits(), largest)
		total += sizes[i]
	}
	hash := fnv.New64a()
	_, _ = hash.Write([]byte(id))
	for tried := range total {
		at, i := (hash.Sum64()%total+tried)%total, 0
		for ; at >= sizes[i]; i++ {
			at -= sizes[i]
		}
		ip, err := utilnet.GetIndexedIP(netipx.PrefixIPNet(networks[i]), int(at))
		if err != nil {
			continue // not below the network's size
		}
		if addr, _ := netipx.FromStdIP(ip); !isReserved(addr) && !used(addr) {
			return addr
		}
	}
	return netip.Addr{}
}

// isReserved reports whether an address is probably a network, broadcast or router anycast address.
// Such an address is assigned only on request.
func isReserved(a netip.Addr) bool {
	if a.Is4() {
		last := a.As4()[3]
		return last == 0 || last == 255
	}
	bytes := a.As16()
	return [8]byte(bytes[8:]) == [8]byte{}
}

func familyOf(a netip.Addr) corev1.IPFamily {
	if a.Is4() {
		return corev1.IPv4Protocol
	}
	return corev1.IPv6Protocol
}
