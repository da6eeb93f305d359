package leftover

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// Contains reports whether dir has an entry whose name ours accepts.
func Contains(dir string, ours func(name string) bool) bool { return len(namesIn(dir, ours)) > 0 }

func namesIn(dir string, wanted func(name string) bool) []string {
	entries, _ := os.ReadDir(dir) // a missing directory is empty
	var names []string
	for _, e := range entries {
		if wanted(e.Name()) {
			names = append(names, e.Name())
		}
	}
	return names
}

// All is the filter that accepts every name.
func All(string) bool { return true }

// RemoveTree deletes the entries of dir that ours accepts, and dir itself if it is then empty. It
// deletes symbolic links without following them, and does not enter mounts, whose content belongs
// to someone else. If dir itself is a mount point or a link, it stays.
func RemoveTree(dir string, ours func(name string) bool) error {
	if err := empty(dir, ours); err != nil {
		return err
	}
	return removeEmpty(dir)
}

// removeEmpty removes a directory unless it has entries or is a mount point.
func removeEmpty(dir string) error {
	err := unix.Rmdir(dir)
	switch {
	case err == nil, errors.Is(err, unix.ENOENT): // gone
	case errors.Is(err, unix.ENOTEMPTY), errors.Is(err, unix.EEXIST), errors.Is(err, unix.EBUSY): // not empty, or a mount
	case errors.Is(err, unix.ENOTDIR): // a symbolic link
	default:
		return &os.PathError{Op: "delete", Path: dir, Err: err}
	}
	return nil
}

func empty(dir string, ours func(name string) bool) error {
	top, err := os.Open(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("delete directory contents: %w", err)
	}
	defer top.Close() //nolint:errcheck // nothing was written
	return emptyOpen(top, ours)
}

func emptyOpen(dir *os.File, ours func(name string) bool) error {
	names, err := dir.Readdirnames(-1)
	if err != nil {
		return fmt.Errorf("delete directory contents: %w", err)
	}
	var errs []error
	for _, name := range names {
		if ours(name) {
			errs = append(errs, removeIn(dir, name))
		}
	}
	return errors.Join(errs...)
}

// removeIn deletes the entry name in dir, recursively. Pods and users can write here, so a
// directory may be replaced by a link or a mount at any moment. removeIn therefore works with
// descriptors instead of paths, and lets the kernel refuse to enter mounts.
func removeIn(dir *os.File, name string) error {
	at, path := int(dir.Fd()), filepath.Join(dir.Name(), name)
	fail := func(err error) error {
		switch {
		case err == nil, errors.Is(err, unix.ENOENT):
			return nil
		case errors.Is(err, unix.EXDEV), errors.Is(err, unix.EBUSY):
			return fmt.Errorf("delete %s: something is mounted there, which is left alone", path)
		case errors.Is(err, unix.ENOSYS):
			return fmt.Errorf("delete %s: Linux 5.6 or later is needed to avoid entering mounts; check that nothing is mounted there and delete it yourself", path)
		}
		return &os.PathError{Op: "delete", Path: path, Err: err}
	}
	if err := unix.Unlinkat(at, name, 0); !errors.Is(err, unix.EISDIR) {
		return fail(err)
	}
	fd, err := unix.Openat2(at, name, &unix.OpenHow{
		Flags:   unix.O_RDONLY | unix.O_DIRECTORY | unix.O_NOFOLLOW | unix.O_CLOEXEC,
		Resolve: unix.RESOLVE_BENEATH | unix.RESOLVE_NO_SYMLINKS | unix.RESOLVE_NO_XDEV,
	})
	if err != nil {
		return fail(err)
	}
	inner := os.NewFile(uintptr(fd), path)
	err = emptyOpen(inner, All)
	if closeErr := inner.Close(); err != nil || closeErr != nil {
		return errors.Join(err, closeErr)
	}
	return fail(unix.Unlinkat(at, name, unix.AT_REMOVEDIR))
}

func ignoreMissing(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}
