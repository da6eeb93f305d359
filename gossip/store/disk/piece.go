package disk

import (
	"errors"

	"github.com/cockroachdb/pebble/v2/vfs"
)

const pieceBytes = 64 << 10

// bufferedFile buffers a file that is written sequentially. One write per 8 KiB block would cause
// more system calls than the rest of the write path.
type pieceFile struct {
	vfs.File
	piece []byte
}

func (f *pieceFile) Write(b []byte) (int, error) {
	if len(f.piece)+len(b) > pieceBytes {
		if err := f.flush(); err != nil {
			return 0, err
		}
	}
	if len(b) > pieceBytes {
		return f.File.Write(b)
	}
	f.piece = append(f.piece, b...)
	return len(b), nil
}

func (f *pieceFile) flush() error {
	if len(f.piece) == 0 {
		return nil
	}
	_, err := f.File.Write(f.piece)
	f.piece = f.piece[:0]
	return err
}

func (f *pieceFile) Sync() error { return errors.Join(f.flush(), f.File.Sync()) }

func (f *pieceFile) SyncData() error { return errors.Join(f.flush(), f.File.SyncData()) }

func (f *pieceFile) SyncTo(length int64) (bool, error) {
	if err := f.flush(); err != nil {
		return false, err
	}
	return f.File.SyncTo(length)
}

func (f *pieceFile) Close() error { return errors.Join(f.flush(), f.File.Close()) }
