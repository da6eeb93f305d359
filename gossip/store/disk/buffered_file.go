package disk

import (
	"errors"

	"github.com/cockroachdb/pebble/v2/vfs"
)

const bufferBytes = 64 << 10

// bufferedFile buffers a file that is written sequentially. One write per 8 KiB block would cause
// more system calls than the rest of the write path.
type bufferedFile struct {
	vfs.File
	buf []byte
}

func (f *bufferedFile) Write(b []byte) (int, error) {
	if len(f.buf)+len(b) > bufferBytes {
		if err := f.flush(); err != nil {
			return 0, err
		}
	}
	if len(b) > bufferBytes {
		return f.File.Write(b)
	}
	f.buf = append(f.buf, b...)
	return len(b), nil
}

func (f *bufferedFile) flush() error {
	if len(f.buf) == 0 {
		return nil
	}
	_, err := f.File.Write(f.buf)
	f.buf = f.buf[:0]
	return err
}

func (f *bufferedFile) Sync() error { return errors.Join(f.flush(), f.File.Sync()) }

func (f *bufferedFile) SyncData() error { return errors.Join(f.flush(), f.File.SyncData()) }

func (f *bufferedFile) SyncTo(length int64) (bool, error) {
	if err := f.flush(); err != nil {
		return false, err
	}
	return f.File.SyncTo(length)
}

func (f *bufferedFile) Close() error { return errors.Join(f.flush(), f.File.Close()) }
