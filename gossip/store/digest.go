package store

import (
	"encoding/binary"
	"fmt"

	"github.com/cespare/xxhash/v2"

	"github.com/mootkube/moot/gossip/crdt"
)

// Digest is a checksum of the visible keys that are replicated and durable. Replicas with the same
// content have the same digest, in whatever order they received it.
type Digest struct {
	Sum  uint64
	Keys int64
}

// String returns the digest in hexadecimal, for comparison.
func (d Digest) String() string { return fmt.Sprintf("%016x-%d", d.Sum, d.Keys) }

// Digest returns the digest of the visible state.
func (s *Store) Digest() Digest { return s.view.Load().digest }

// RevisionAndDigest returns the newest visible revision and the digest at that revision.
func (s *Store) RevisionAndDigest() (revision int64, d Digest) {
	v := s.view.Load()
	return v.rev, v.digest
}

// with adds v to the digest; without removes it. Versions that do not count have a zero sum.
func (d Digest) with(v *version) Digest {
	if v.sum == 0 {
		return d
	}
	return Digest{Sum: d.Sum + v.sum, Keys: d.Keys + 1}
}

func (d Digest) without(v *version) Digest {
	if v.sum == 0 {
		return d
	}
	return Digest{Sum: d.Sum - v.sum, Keys: d.Keys - 1}
}

// digestOf returns one key's part of the digest: a hash of key, UID and value. It is 0 only for a
// delete.
func digestOf(r *crdt.Record) uint64 {
	if r.Deleted {
		return 0
	}
	var d xxhash.Digest
	d.Reset()
	var size [8]byte
	for _, part := range [][]byte{r.Key, []byte(r.UID), r.Value} {
		binary.LittleEndian.PutUint64(size[:], uint64(len(part)))
		_, _ = d.Write(size[:])
		_, _ = d.Write(part)
	}
	return max(d.Sum64(), 1)
}

// hashUID returns a hash of uid. It is 0 only for an empty UID.
func hashUID(uid string) uint32 {
	if uid == "" {
		return 0
	}
	return max(uint32(xxhash.Sum64String(uid)), 1)
}
