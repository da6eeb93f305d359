package disk

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"log/slog"
	"os"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// Mark is a small file with the position up to which the log is known to be on disk. It is written
// after the log and never synced, so it may be behind the synced log but never ahead.
type Mark struct {
	file vfs.File
	buf  [markBytes]byte
}

const markBytes = 12 // number, checksum

// MarkPath returns the path of a directory's mark.
func MarkPath(fs vfs.FS, dir string) string { return fs.PathJoin(dir, "MARK") }

// OpenMark opens a directory's mark and returns its position, 0 for none.
func OpenMark(fs vfs.FS, dir string, log *slog.Logger) (m *Mark, n int64, err error) {
	path := MarkPath(fs, dir)
	_, err = fs.Stat(path)
	missing := errors.Is(err, os.ErrNotExist)
	if err != nil && !missing {
		return nil, 0, fmt.Errorf("open mark: %w", err)
	}
	f, err := fs.OpenReadWrite(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return nil, 0, fmt.Errorf("open mark: %w", err)
	}
	m = &Mark{file: f}
	if missing {
		err := errors.Join(m.Write(0), f.Sync(), SyncDir(fs, dir))
		return m, 0, err
	}
	var b [markBytes]byte
	switch _, err := f.ReadAt(b[:], 0); {
	case err != nil && !errors.Is(err, io.EOF):
		return nil, 0, errors.Join(fmt.Errorf("read mark: %w", err), f.Close())
	case binary.BigEndian.Uint32(b[8:]) != crc32.ChecksumIEEE(b[:8]):
		log.Warn("mark file is damaged; cannot check whether the log is truncated", "file", path)
		return m, 0, nil
	}
	return m, int64(binary.BigEndian.Uint64(b[:])), nil
}

// Write records the log's position.
func (m *Mark) Write(n int64) error {
	b := binary.BigEndian.AppendUint64(m.buf[:0], uint64(n))
	b = binary.BigEndian.AppendUint32(b, crc32.ChecksumIEEE(b))
	if _, err := m.file.WriteAt(b, 0); err != nil {
		return fmt.Errorf("write mark: %w", err)
	}
	return nil
}

// Close closes the file.
func (m *Mark) Close() error { return m.file.Close() }
