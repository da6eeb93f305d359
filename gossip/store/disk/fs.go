package disk

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// TablePrefix is the name prefix of tables that are written outside the database and then ingested.
const TablePrefix = "BULK-"

// FS is a file system that delays the deletion of Pebble's tables, write-ahead logs and manifests
// until [FS.Trust] is called. That is safe because Pebble never reuses their names.
type FS struct {
	vfs.FS

	mu       sync.Mutex
	trusted  bool
	deferred []string
}

// Unwrap returns the underlying file system, for vfs.Root.
func (f *FS) Unwrap() vfs.FS { return f.FS }

// Create creates a file. Tables are buffered, because Pebble writes them in small blocks.
func (f *FS) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	file, err := f.FS.Create(name, c)
	base := f.PathBase(name)
	if err != nil || !strings.HasSuffix(base, ".sst") && !strings.HasPrefix(base, TablePrefix) {
		return file, err
	}
	return &bufferedFile{File: file, buf: make([]byte, 0, bufferBytes)}, nil
}

// Remove removes a file, or defers that until [FS.Trust].
func (f *FS) Remove(name string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	base := f.PathBase(name)
	hasData := strings.HasSuffix(base, ".sst") || strings.HasSuffix(base, ".log") || strings.HasPrefix(base, "MANIFEST-")
	if hasData && !f.trusted {
		f.deferred = append(f.deferred, name)
		return nil
	}
	return f.FS.Remove(name)
}

// Trust runs the deferred removals. Call it once the database is known to be complete.
func (f *FS) Trust() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.trusted = true
	var err error
	for _, name := range f.deferred {
		if e := f.FS.Remove(name); e != nil && !errors.Is(e, os.ErrNotExist) {
			err = errors.Join(err, fmt.Errorf("remove obsolete file: %w", e))
		}
	}
	f.deferred = nil
	return err
}
