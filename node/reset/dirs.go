package reset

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

// Directories are those outside of its own that a node may make or add to, with
// the names that were in them before its first start. One that is missing was not
// there.
type Directories map[string][]string

// ListDirectories looks at what is in dirs now.
func ListDirectories(dirs ...string) (Directories, error) {
	found := Directories{}
	for _, dir := range dirs {
		entries, err := os.ReadDir(dir)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return nil, fmt.Errorf("look at what is on the machine: %w", err)
		}
		found[dir] = []string{}
		for _, e := range entries {
			found[dir] = append(found[dir], e.Name())
		}
	}
	return found, nil
}

// Record keeps the directories in file.
func (d Directories) Record(file string) error {
	data, err := json.MarshalIndent(d, "", "  ")
	if err == nil {
		err = atomicfile.Write(file, append(data, '\n'), 0o600)
	}
	if err != nil {
		return fmt.Errorf("record what is on the machine: %w", err)
	}
	return nil
}

// ReadDirectories returns what was recorded, nothing when the file is missing or
// damaged.
func ReadDirectories(file string) Directories {
	var d Directories
	if data, err := os.ReadFile(file); err != nil || json.Unmarshal(data, &d) != nil {
		return nil
	}
	return d
}

// Ours tells by its name whether something in dir is the node's: what made returns
// true for, unless it is from before.
func (d Directories) Ours(dir string, made func(name string) bool) func(name string) bool {
	return func(name string) bool { return made(name) && !slices.Contains(d[dir], name) }
}

// Filled is the item of a directory in which the node made what made returns true
// for; none when there is nothing of it. The directory goes too, if it was not
// there before and nobody else has something in it.
func (d Directories) Filled(dir string, made func(name string) bool) []Item {
	ours := d.Ours(dir, made)
	_, wasThere := d[dir]
	if !Holds(dir, ours) {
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

// Made is the item of directories that the node made and others may have added
// to: those that will be empty without the files in own are removed.
func (d Directories) Made(own []string, dirs ...string) []Item {
	var made []string
	for _, dir := range dirs {
		if _, wasThere := d[dir]; !wasThere && holdsOnly(dir, own) {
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

// File is the item of a file, none if it is not there.
func File(what, path string) []Item {
	if _, err := os.Lstat(path); err != nil {
		return nil
	}
	return []Item{{Name: what + " " + path, Remove: func(context.Context) error { return ignoreMissing(os.Remove(path)) }}}
}

// holdsOnly reports whether dir is a directory with no other files than own.
func holdsOnly(dir string, own []string) bool {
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
