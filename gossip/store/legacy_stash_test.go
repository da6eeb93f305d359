package store

import (
	"encoding/binary"
	"errors"
	"fmt"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/mootkube/moot/gossip/crdt"
)

// TestStashIsMergedBack: a replica that an older version emptied and did not refill gets its
// stashed changes back when it is opened.
func TestStashIsMergedBack(t *testing.T) {
	cfg := testConfig(t)
	cfg.FS, cfg.BallastBytes = vfs.NewMem(), 0
	_, stop := start(t, cfg)
	stop()
	db, err := pebble.Open(cfg.FS.PathJoin(cfg.Dir, "log"), &pebble.Options{FS: cfg.FS})
	if err != nil {
		t.Fatal(err)
	}
	const alone, other = crdt.Origin(5), crdt.Origin(6)
	covered := crdt.Vector{other: 3}.Append(nil)
	owed := append(binary.AppendUvarint(nil, uint64(len(covered))), covered...)
	owed = crdt.Vector{alone: 4, other: 3}.Append(owed)
	err = db.Set(stashVectorsKey, owed, pebble.Sync)
	for i := range int64(4) {
		r := crdt.Put(nil, fmt.Append(nil, "/registry/x/", i), []byte("x"), crdt.Dot{Origin: alone, Seq: uint64(i + 1)}, 3, crdt.Change{})
		err = errors.Join(err, db.Set(numberKey(stashPrefix, i), crdt.AppendRecord(nil, r), pebble.Sync))
	}
	if err := errors.Join(err, db.Close()); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		s, stop := start(t, cfg)
		eventually(t, "the stashed changes are merged", func() bool { return countKeys(t, s, "/registry/x/") == 4 })
		if v := s.Vector(); v[alone] != 4 || v[other] != 0 {
			t.Errorf("version vector is %v, want it to cover exactly the stashed changes", v)
		}
		stop()
	}
}
