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
type logSummary struct {
	rev     int64 // the newest change written
	records int64 // number of changes in the log
}

func encodeSummary(t logSummary) []byte {
	b := binary.BigEndian.AppendUint64(make([]byte, 0, 16), uint64(t.rev))
	return binary.BigEndian.AppendUint64(b, uint64(t.records))
}

func decodeSummary(b []byte) (logSummary, error) {
	if len(b) != 16 {
		return logSummary{}, fmt.Errorf("decode log summary: %d bytes, want 16", len(b))
	}
	return logSummary{
		rev:     int64(binary.BigEndian.Uint64(b)),
		records: int64(binary.BigEndian.Uint64(b[8:])),
	}, nil
}

// checkComplete compares the records that were read with the summary and the mark.
func (l *loader) checkComplete(cfg Config, db *pebble.DB, marked int64) (logSummary, error) {
	b, err := getBytes(db, summaryKey)
	if err != nil {
		return logSummary{}, err
	}
	var want logSummary
	if b != nil {
		if want, err = decodeSummary(b); err != nil {
			return logSummary{}, err
		}
	}
	if want.records != l.records {
		return logSummary{}, fmt.Errorf("it holds %d changes and should hold %d", l.records, want.records)
	}
	if want.rev < marked {
		return logSummary{}, fmt.Errorf("it ends at revision %d but reached %d, so acknowledged changes are missing (removing %s accepts the loss)",
			want.rev, marked, disk.MarkPath(cfg.FS, cfg.Dir))
	}
	return want, nil
}
