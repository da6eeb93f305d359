package leftover

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/mootkube/moot/node/atomicfile"
)

// Directories records the host directories that a node may create or add files to, with the names
// that they contained before the node's first start. A directory without an entry did not exist.
type Directories map[string][]string

// ListDirectories lists the current contents of dirs.
func ListDirectories(dirs ...string) (Directories, error) {
	found := Directories{}
	for _, dir := range dirs {
		entries, err := os.ReadDir(dir)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return nil, fmt.Errorf("list host directories: %w", err)
		}
		found[dir] = []string{}
		for _, e := range entries {
			found[dir] = append(found[dir], e.Name())
		}
	}
	return found, nil
}

// Record writes d to file.
func (d Directories) Record(file string) error {
	data, err := json.MarshalIndent(d, "", "  ")
	if err == nil {
		err = atomicfile.Write(file, append(data, '\n'), 0o600)
	}
	if err != nil {
		return fmt.Errorf("record host directories: %w", err)
	}
	return nil
}

// ReadDirectories reads what [Directories.Record] wrote. It returns nil if the file is missing or
// damaged.
func ReadDirectories(file string) Directories {
	var d Directories
	if data, err := os.ReadFile(file); err != nil || json.Unmarshal(data, &d) != nil {
		return nil
	}
	return d
}

// Ours returns a filter for the node's entries in dir: the names that made accepts and that did not
// exist before the first start.
func (d Directories) Ours(dir string, made func(name string) bool) func(name string) bool {
	return func(name string) bool { return made(name) && !slices.Contains(d[dir], name) }
}

// Filled returns the item that removes the node's entries from dir, as selected by
// [Directories.Ours]. The directory itself is removed too if it did not exist before and has no
// other entries.
func (d Directories) Filled(dir string, made func(name string) bool) []Item {
	ours := d.Ours(dir, made)
	_, wasThere := d[dir]
	if !Contains(dir, ours) {
		if wasThere {
			return nil
		}
		return d.Made(nil, dir)
	}
	name, remove := "directory "+dir, RemoveTree
	if wasThere {
		name, remove = "what Moot has in "+dir, empty
	}
	if others := namesIn(dir, func(name string) bool { return !ours(name) }); len(others) > 0 {
		name += ", except for " + strings.Join(others, ", ")
	}
	return []Item{{Name: name, Remove: func(context.Context) error { return remove(dir, ours) }}}
}

// Made returns the item that removes those of dirs that the node created. It leaves out a directory
// that contains any files other than own.
func (d Directories) Made(own []string, dirs ...string) []Item {
	var made []string
	for _, dir := range dirs {
		if _, wasThere := d[dir]; !wasThere && containsOnly(dir, own) {
			made = append(made, dir)
		}
	}
	if len(made) == 0 {
		return nil
	}
	return []Item{{Name: "empty directories: " + strings.Join(made, ", "), Remove: func(context.Context) error {
		slices.SortFunc(made, func(a, b string) int { return len(b) - len(a) }) // inner ones first
		var errs []error
		for _, dir := range made {
			errs = append(errs, removeEmpty(dir))
		}
		return errors.Join(errs...)
	}}}
}

// File returns the item that removes a file, or nil if the file does not exist.
func File(what, path string) []Item {
	if _, err := os.Lstat(path); err != nil {
		return nil
	}
	return []Item{{Name: what + " " + path, Remove: func(context.Context) error { return ignoreMissing(os.Remove(path)) }}}
}

// containsOnly reports whether dir is a directory with no other files than own.
func containsOnly(dir string, own []string) bool {
	if mounted, err := MountsBelow(filepath.Dir(dir), func(name string) bool { return name == filepath.Base(dir) }); err != nil || len(mounted) > 0 {
		return false
	}
	if info, err := os.Lstat(dir); err != nil || !info.IsDir() {
		return false
	}
	return filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if err == nil && !e.IsDir() && !slices.Contains(own, path) {
			return fs.ErrExist
		}
		return err
	}) == nil
}
