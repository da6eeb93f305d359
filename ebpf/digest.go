package ebpf

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"hash/maphash"
	"net/netip"
	"slices"
)

// digest hashes everything that the maps hold for a frontend, except its ID, its set number and its
// Maglev table, which follows from the slots. slots, draining and sources must be sorted. Within
// one process, equal digests count as equal content.
func (b *Balancer) digest(svc service, slots, draining []backend, members bool, sources []sourceKey) uint64 {
	out := make([]byte, 0, 64)
	out = binary.NativeEndian.AppendUint32(out, svc.Affinity)
	out = binary.NativeEndian.AppendUint32(out, svc.Flags)
	out = binary.NativeEndian.AppendUint32(out, uint32(len(slots)))
	if members {
		out = append(out, 1)
	}
	for _, list := range [...][]backend{slots, draining} { // their flags distinguish the two lists
		for _, s := range list {
			out = append(append(out, s.Addr[:]...), s.Port[:]...)
			out = binary.NativeEndian.AppendUint16(out, s.Flags)
		}
	}
	for _, s := range sources {
		out = binary.NativeEndian.AppendUint32(out, s.Bits)
		out = append(out, s.Addr[:]...)
	}
	return max(1, maphash.Bytes(b.seed, out)) // 0 means unknown
}

// sum hashes the parts of a Maglev table. The order of the additions does not matter.
func (b *Balancer) sum(parts []table) (sum uint64) {
	for i, part := range parts {
		sum += b.sumPart(uint32(i), part)
	}
	return sum
}

func (b *Balancer) sumPart(index uint32, part table) uint64 {
	out := binary.NativeEndian.AppendUint32(make([]byte, 0, 4+2*tablePart), index)
	for _, slot := range part {
		out = binary.NativeEndian.AppendUint16(out, slot)
	}
	return maphash.Bytes(b.seed, out)
}

// sourcesOf returns the sorted, distinct keys of the ranges, without an ID.
func sourcesOf(ranges []netip.Prefix) []sourceKey {
	var out []sourceKey
	for _, p := range ranges {
		out = append(out, sourceOf(0, p))
	}
	slices.SortFunc(out, func(a, b sourceKey) int {
		return cmp.Or(cmp.Compare(a.Bits, b.Bits), bytes.Compare(a.Addr[:], b.Addr[:]))
	})
	return slices.Compact(out)
}
