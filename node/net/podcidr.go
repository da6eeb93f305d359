package net

import (
	"net/netip"
	"slices"
)

// nodeBits is the prefix length of one node's subnet of a cluster CIDR.
func nodeBits(cluster netip.Prefix) int {
	if cluster.Addr().Is6() {
		return 64
	}
	return 24
}

// maxSubnets limits the subnets of a cluster CIDR that are considered. It equals the count of node
// numbers.
const maxSubnets = 1 << 16

// subnetOf returns subnet n of a cluster CIDR, counting from 0.
func subnetOf(cluster netip.Prefix, n int) netip.Prefix {
	bits := nodeBits(cluster)
	raw := cluster.Masked().Addr().As16()
	last := (bits - 1) / 8 // the last byte of the prefix
	if cluster.Addr().Is4() {
		last += 12
	}
	for i := last; n > 0 && i >= 0; i-- {
		sum := int(raw[i]) + n&0xff
		raw[i] = byte(sum)
		n = n>>8 + sum>>8
	}
	addr := netip.AddrFrom16(raw)
	if cluster.Addr().Is4() {
		addr = addr.Unmap()
	}
	return netip.PrefixFrom(addr, bits)
}

// subnetCount returns how many nodes a cluster CIDR has room for.
func subnetCount(cluster netip.Prefix) int {
	return min(1<<min(nodeBits(cluster)-cluster.Bits(), 16), maxSubnets)
}

// choosePodCIDRs returns the pod networks that the node self should have, one per cluster CIDR. The
// node keeps a network unless an older node has it too. Otherwise it takes the subnet with its node
// number or, if that is taken, the next free one. full lists the cluster CIDRs without a free
// subnet.
//
// The result depends only on the arguments. Two nodes may still choose the same subnet at the same
// moment, or on two sides of a partition. The younger node then chooses again.
func choosePodCIDRs(self string, number int, clusters []netip.Prefix, peers []peer) (want, full []netip.Prefix) {
	peers = byAge(peers)
	var mine []netip.Prefix
	var older, others []netip.Prefix // pod networks of nodes
	seen := false
	for _, p := range peers {
		if p.name == self {
			mine, seen = p.podCIDRs, true
			continue
		}
		others = append(others, p.podCIDRs...)
		if !seen {
			older = append(older, p.podCIDRs...)
		}
	}
	for _, cluster := range clusters {
		have := slices.IndexFunc(mine, func(c netip.Prefix) bool {
			return c.Addr().Is6() == cluster.Addr().Is6() && !overlapsAny(c, older)
		})
		if have >= 0 {
			want = append(want, mine[have])
			continue
		}
		if free, ok := freeSubnet(cluster, number, append(slices.Clone(others), mine...)); ok {
			want = append(want, free)
		} else {
			full = append(full, cluster)
		}
	}
	return want, full
}

func freeSubnet(cluster netip.Prefix, number int, taken []netip.Prefix) (netip.Prefix, bool) {
	count := subnetCount(cluster)
	for i := range count {
		if subnet := subnetOf(cluster, (max(number, 1)-1+i)%count); !overlapsAny(subnet, taken) {
			return subnet, true
		}
	}
	return netip.Prefix{}, false
}

func overlapsAny(p netip.Prefix, in []netip.Prefix) bool {
	return slices.ContainsFunc(in, p.Overlaps)
}
