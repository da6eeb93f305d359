package ebpf

import (
	"encoding/binary"
	"math/bits"
	"net/netip"
)

// The layouts of bpf/policy.h.
type (
	podKey struct {
		Generation, Ifindex uint32
	}
	podRules struct {
		Ingress, Egress uint32
	}
	peerKey struct {
		Bits, Generation uint32
		Addr             [16]byte
	}
	allowedKey struct {
		Generation, Rules, Peers uint32
	}
	portKey struct {
		Bits, Generation, Ports uint32
		Proto                   uint8
		Port                    [2]byte
		Pad                     uint8
	}
	connKey struct {
		Pod, Peer         [16]byte
		PodPort, PeerPort [2]byte
		Proto, ByPod      uint8
		Pad               [2]byte
	}
)

func peerKeyOf(generation uint32, p netip.Prefix) peerKey {
	key := sourceOf(generation, p)
	return peerKey{Bits: key.Bits, Generation: generation, Addr: key.Addr}
}

// portKeysOf splits the range into prefixes. Each is the largest that starts at the next port and
// ends within the range.
func portKeysOf(generation, ports uint32, r PortRange) []portKey {
	const before = 32 + 32 + 8 // bits of the key before the port's
	var keys []portKey
	for first, last := uint32(r.First), uint32(r.Last); first <= last; {
		free := min(bits.TrailingZeros32(first|1<<16), bits.Len32(last-first+1)-1)
		key := portKey{Bits: uint32(before + 16 - free), Generation: generation, Ports: ports, Proto: uint8(r.Protocol)}
		binary.BigEndian.PutUint16(key.Port[:], uint16(first))
		keys = append(keys, key)
		first += 1 << free
	}
	return keys
}
