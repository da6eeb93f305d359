package store

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/objstorage/objstorageprovider"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/store/disk"
)

// Large transfers from a peer, such as the initial copy to a new replica, bypass Pebble's
// write-ahead log. Revisions only grow, so the changes of a batch are already sorted and can be
// written as an SSTable, which Pebble ingests. The data is then written once instead of three times
// (write-ahead log, table, compacted table).
//
// Three writes happen in order: an intent record, the table, and the rest of the batch. The last
// one adds the table's changes to the log summary and deletes the intent record. If a start finds
// an intent record, it removes the table's changes, so a batch is atomic.

// bulkBytes is the request size from which changes are ingested as a table.
const bulkBytes = 1 << 20

// bulkKey holds the intent record of a table that is about to be ingested.
var bulkKey = []byte("mbulk")

// bulk is the table of one batch. The committer owns it until seal. After that a goroutine owns it
// and closes done when it ends.
type bulk struct {
	path   string
	writer *sstable.Writer
	intent bulkIntent
	err    error // from writing the table; after done, from any later step
	done   chan struct{}
}

// bulkIntent is the intent record: the revisions that a table contains.
type bulkIntent struct {
	first, last, records int64
}

func (n bulkIntent) encode() []byte {
	b := binary.BigEndian.AppendUint64(make([]byte, 0, 24), uint64(n.first))
	b = binary.BigEndian.AppendUint64(b, uint64(n.last))
	return binary.BigEndian.AppendUint64(b, uint64(n.records))
}

func decodeBulkIntent(b []byte) (bulkIntent, error) {
	if len(b) != 24 {
		return bulkIntent{}, fmt.Errorf("decode intent record of a table: %d bytes, want 24", len(b))
	}
	return bulkIntent{
		first:   int64(binary.BigEndian.Uint64(b)),
		last:    int64(binary.BigEndian.Uint64(b[8:])),
		records: int64(binary.BigEndian.Uint64(b[16:])),
	}, nil
}

// bulkPath returns the path of table n. Two paths alternate, so that one table can be written while
// the other is ingested.
func bulkPath(cfg Config, n int) string {
	return cfg.FS.PathJoin(cfg.Dir, fmt.Sprint(disk.TablePrefix, n%2))
}

// removeBulks removes tables that a crash left behind before they were ingested.
func removeBulks(cfg Config) error {
	for n := range 2 {
		if err := cfg.FS.Remove(bulkPath(cfg, n)); err != nil && !errors.Is(err, os.ErrNotExist) {
			return fmt.Errorf("remove table: %w", err)
		}
	}
	return nil
}

// beginBulk sends the batch's further changes to a table if the records are large enough. If the
// table cannot be created, they go through the write-ahead log.
func (c *committer) beginBulk(b *batch, records []*crdt.Record) {
	size := 0
	for _, r := range records {
		if classOf(r.Key).durable {
			size += len(r.Key) + len(r.Value) + len(r.Meta)
		}
	}
	if b.bulk != nil || size < bulkBytes {
		return
	}
	c.makeRoomForBulk()
	path := bulkPath(c.store.cfg, c.bulks)
	f, err := c.store.fs.Create(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		c.store.cfg.Log.Warn("cannot create table; using the write-ahead log", "err", err)
		return
	}
	c.bulks++
	const lowest = 6 // the level at which a table that overlaps no other is placed
	b.bulk = &bulk{
		path: path, done: make(chan struct{}),
		writer: sstable.NewWriter(objstorageprovider.NewFileWritable(f), c.store.options.MakeWriterOptions(lowest, c.store.db.TableFormat())),
	}
}

// smallLog is the database size up to which it is fully compacted before the first table is
// ingested.
const smallLog = 16 << 20

// makeRoomForBulk compacts a new replica's existing data into the lowest level. That data's key
// range, from the oldest change to the metadata keys, spans all later tables, so Pebble would
// otherwise rewrite them together with it.
func (c *committer) makeRoomForBulk() {
	if c.bulks > 0 || c.store.db.Metrics().DiskSpaceUsage() > smallLog {
		return
	}
	if err := c.store.db.Compact(context.Background(), []byte{0}, []byte{0xff}, false); err != nil {
		c.store.cfg.Log.Warn("cannot compact the database", "err", disk.OneLine(err.Error()))
	}
}

// add adds an encoded change.
func (t *bulk) add(rev int64, record []byte) {
	if t.err == nil {
		t.err = t.writer.Set(numberKey(logPrefix, rev), record)
	}
	if t.intent.records == 0 {
		t.intent.first = rev
	}
	t.intent.last = rev
	t.intent.records++
}

// dropEmptyBulk discards a table that stayed empty because all changes were known.
func (c *committer) dropEmptyBulk(b *batch) {
	if b.bulk == nil || b.bulk.intent.records > 0 {
		return
	}
	if err := errors.Join(b.bulk.writer.Close(), c.store.fs.Remove(b.bulk.path)); err != nil {
		c.store.cfg.Log.Warn("cannot remove empty table", "err", disk.OneLine(err.Error()))
	}
	b.bulk = nil
}

// finishBulk starts writing b's table and then the rest of b. b.bulk.done is closed when the table
// is ingested and the rest is submitted.
func (c *committer) finishBulk(b *batch) error {
	t := b.bulk
	if err := errors.Join(t.err, t.writer.Close()); err != nil {
		return fmt.Errorf("write table: %w", err)
	}
	db := c.store.db
	intent := db.NewBatch()
	c.must(intent.Set(bulkKey, t.intent.encode(), nil))
	c.must(intent.Set(ceilingKey, encodeCeiling(c.reserved), nil))
	if err := db.ApplyNoSyncWait(intent, pebble.Sync); err != nil {
		return fmt.Errorf("write log: %w", err)
	}
	c.must(b.disk.Delete(bulkKey, nil))
	c.inFlight = t
	go func() {
		defer close(t.done)
		if t.err = errors.Join(intent.SyncWait(), intent.Close()); t.err != nil {
			return
		}
		if t.err = db.Ingest(context.Background(), []string{t.path}); t.err != nil {
			return
		}
		t.err = db.ApplyNoSyncWait(b.disk, pebble.Sync)
	}()
	return nil
}

// awaitBulk waits until the last table is ingested. Writes that depend on it must call this first.
func (c *committer) awaitBulk() error {
	if c.inFlight == nil {
		return nil
	}
	if err := c.inFlight.wait(c.store); err != nil {
		return err
	}
	c.inFlight = nil
	return nil
}

// wait waits until the table is ingested.
func (t *bulk) wait(s *Store) error {
	select {
	case <-t.done:
	case <-s.failure:
		return s.failErr
	}
	if t.err != nil {
		return fmt.Errorf("ingest table: %s", disk.OneLine(t.err.Error()))
	}
	return nil
}

// undoBulk removes the changes of a table whose intent record is still on disk. The rest of that
// batch is missing. If the changes stayed, the version vector would not cover them, their conflicts
// would be unrecorded, and readers could see part of an atomic step.
func undoBulk(db *pebble.DB) error {
	b, err := getBytes(db, bulkKey)
	if err != nil || b == nil {
		return err
	}
	n, err := decodeBulkIntent(b)
	if err != nil {
		return err
	}
	undo := db.NewBatch()
	err = errors.Join(
		undo.DeleteRange(numberKey(logPrefix, n.first), numberKey(logPrefix, n.last+1), nil),
		undo.Delete(bulkKey, nil),
		undo.Commit(pebble.Sync), undo.Close(),
	)
	if err != nil {
		return fmt.Errorf("undo ingested table: %w", err)
	}
	return nil
}
