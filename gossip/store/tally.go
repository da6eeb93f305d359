package store

import (
	"encoding/binary"
	"fmt"

	"github.com/cockroachdb/pebble/v2"

	"github.com/mootkube/moot/gossip/store/disk"
)

// File damage can remove changes from the log without any error from Pebble. There are three
// safeguards. Every batch contains a [logSummary], which reveals a missing table. The mark file
// records the log's last revision, which reveals a missing end. And no file is deleted until the
// log has been read and found complete.

// logSummary describes the log's content. Every batch with durable changes updates it.
type tally struct {
	rev     int64 // the newest change written
	records int64 // number of changes in the log
}

func encodeTally(t tally) []byte {
	b := binary.BigEndian.AppendUint64(make([]byte, 0, 16), uint64(t.rev))
	return binary.BigEndian.AppendUint64(b, uint64(t.records))
}

func decodeTally(b []byte) (tally, error) {
	if len(b) != 16 {
		return tally{}, fmt.Errorf("decode tally: %d bytes, want 16", len(b))
	}
	return tally{
		rev:     int64(binary.BigEndian.Uint64(b)),
		records: int64(binary.BigEndian.Uint64(b[8:])),
	}, nil
}

// checkComplete compares the records that were read with the summary and the mark.
func (l *loader) checkWhole(cfg Config, db *pebble.DB, marked int64) (tally, error) {
	b, err := getBytes(db, tallyKey)
	if err != nil {
		return tally{}, err
	}
	var want tally
	if b != nil {
		if want, err = decodeTally(b); err != nil {
			return tally{}, err
		}
	}
	if want.records != l.records {
		return tally{}, fmt.Errorf("it holds %d changes and should hold %d", l.records, want.records)
	}
	if want.rev < marked {
		return tally{}, fmt.Errorf("it ends at revision %d but reached %d, so acknowledged changes are missing (removing %s accepts the loss)",
			want.rev, marked, disk.MarkPath(cfg.FS, cfg.Dir))
	}
	return want, nil
}
