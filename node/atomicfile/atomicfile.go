// Package atomicfile replaces files so that a reader, or a machine after a power failure, finds
// either the old content or the new.
package atomicfile

import (
	"bytes"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

// Suffix ends the names of temporary files. A crash may leave one behind.
const Suffix = ".new"

const tempPrefix = ".moot-"

// IsTemporary reports whether [Write] or [Copy] gives its temporary files such a name.
func IsTemporary(name string) bool {
	return strings.HasPrefix(name, tempPrefix) && strings.HasSuffix(name, Suffix)
}

// Write replaces path and syncs the file and its directory. The umask does not apply to mode.
func Write(path string, data []byte, mode fs.FileMode) error {
	return Copy(path, bytes.NewReader(data), mode)
}

// Copy is [Write] with the content of a reader.
func Copy(path string, from io.Reader, mode fs.FileMode) error {
	return CopyVia(filepath.Dir(path), path, from, mode)
}

// CopyVia is [Copy] with the temporary file in dir, on the same file system.
func CopyVia(dir, path string, from io.Reader, mode fs.FileMode) error {
	f, err := os.CreateTemp(dir, tempPrefix+"*"+Suffix)
	if err != nil {
		return err
	}
	_, err = io.Copy(f, from)
	if err = errors.Join(err, f.Chmod(mode), f.Sync(), f.Close()); err == nil {
		err = os.Rename(f.Name(), path)
	}
	if err != nil {
		return errors.Join(err, os.Remove(f.Name()))
	}
	return SyncDir(filepath.Dir(path))
}

// Swap is [Write] for a small private file that has to change on a full disk, too. It
// overwrites a spare file and exchanges the two, so nobody may read or write meanwhile.
// The spare stays next to path, with [Suffix] added to its name.
func Swap(path string, data []byte) error {
	dir, spare := filepath.Dir(path), path+Suffix
	// If the last exchange is not on disk yet, the spare is still the real file there.
	if err := SyncDir(dir); err != nil {
		return err
	}
	if err := overwrite(spare, data); err != nil {
		return err
	}
	if !exchange(spare, path) {
		if err := os.Rename(spare, path); err != nil {
			return err
		}
		_ = overwrite(spare, data) // only reserves space for the next call
	}
	return SyncDir(dir)
}

// overwrite writes in place, so it reuses the blocks that the file already has.
func overwrite(path string, data []byte) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	if err = f.Chmod(0o600); err == nil {
		_, err = f.Write(data)
	}
	return errors.Join(err, f.Truncate(int64(len(data))), f.Sync(), f.Close())
}

// exchange swaps two files. It returns false if path is not a regular file or the file system
// does not support that.
func exchange(spare, path string) bool {
	info, err := os.Lstat(path)
	return err == nil && info.Mode().IsRegular() &&
		unix.Renameat2(unix.AT_FDCWD, spare, unix.AT_FDCWD, path, unix.RENAME_EXCHANGE) == nil
}

// SyncDir flushes the entries of a directory to disk.
func SyncDir(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}
