package store

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"
)

// Keys of the Pebble database. Numbers are big-endian so that they sort.
const (
	logPrefix    = 'l' // revision → record
	leasePrefix  = 'e' // lease → granted seconds
	stashPrefix  = 'a' // number → stashed record, see legacy_stash.go
	holderPrefix = 'h' // key of a Lease → record of its last change other than a renewal
	vectorPrefix = 'v' // origin → its entry in the version vector
)

var (
	formatKey          = []byte("mformat")  // format version
	originKey          = []byte("morigin")  // the origin that replaced the one in the file ORIGIN
	runKey             = []byte("mrun")     // run ID, see Config.RunFile
	ceilingKey         = []byte("mceiling") // reserved revisions and sequence numbers
	uptimeBoundKey     = []byte("mpace")    // see uptimeBound
	floorKey           = []byte("mfloor")   // compaction revision
	summaryKey         = []byte("mtally")   // see logSummary
	compactedKey       = []byte("mpast")    // version vector of the changes that left the retained history
	forgottenVectorKey = []byte("mforgot")  // version vector of the deletes whose tombstones are gone
	stashVectorsKey    = []byte("mowed")    // see legacy_stash.go
	lastForgottenKey   = []byte("mburied")  // newest revision of a delete whose tombstone is gone
)

// formatVersion is the layout this code writes.
const formatVersion = 2

func numberKey(prefix byte, n int64) []byte {
	return binary.BigEndian.AppendUint64([]byte{prefix}, uint64(n))
}

func encodeNumber(n int64) []byte { return binary.BigEndian.AppendUint64(nil, uint64(n)) }

func decodeNumber(b []byte) (int64, error) {
	if len(b) != 8 {
		return 0, fmt.Errorf("decode number: %d bytes, want 8", len(b))
	}
	return int64(binary.BigEndian.Uint64(b)), nil
}

// getBytes returns a copy of the key's value, or nil if the key is absent.
func getBytes(db *pebble.DB, key []byte) ([]byte, error) {
	v, closer, err := db.Get(key)
	if errors.Is(err, pebble.ErrNotFound) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	b := append(make([]byte, 0, len(v)), v...)
	return b, closer.Close()
}

// getNumber returns the number at a key, 0 when it is absent.
func getNumber(db *pebble.DB, key []byte) (int64, error) {
	b, err := getBytes(db, key)
	if err != nil || b == nil {
		return 0, err
	}
	return decodeNumber(b)
}
