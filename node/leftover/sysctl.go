package leftover

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/mootkube/moot/node/atomicfile"
)

const procSys = "/proc/sys"

// setting is a sysctl that a node changes.
type setting struct {
	Before string `json:"before"`
	Wanted string `json:"wanted"` // by the node
}

// RecordSysctls saves the current values of sysctls to file before a node changes them. wanted has
// the node's values by path below /proc/sys. Sysctls that the machine lacks are skipped. Existing
// entries in the file are kept, so the file must be in a place that a reboot clears, as it resets
// the sysctls.
func RecordSysctls(file string, wanted map[string]string) error {
	return recordSysctls(procSys, file, wanted)
}

func recordSysctls(root, file string, wanted map[string]string) error {
	have, err := readSettings(file)
	if err != nil {
		return err
	}
	changed := false
	for path, value := range wanted {
		if _, known := have[path]; known {
			continue
		}
		now, err := readSysctl(root, path)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return fmt.Errorf("record kernel settings: %w", err)
		}
		have[path], changed = setting{Before: now, Wanted: value}, true
	}
	if !changed {
		return nil
	}
	data, err := json.MarshalIndent(have, "", "  ")
	if err != nil {
		return fmt.Errorf("record kernel settings: %w", err)
	}
	return atomicfile.Write(file, append(data, '\n'), 0o600)
}

func readSettings(file string) (map[string]setting, error) {
	have := map[string]setting{}
	data, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return have, nil
	}
	if err == nil {
		err = json.Unmarshal(data, &have)
	}
	if err != nil {
		return nil, fmt.Errorf("read recorded kernel settings %s: %w", file, err)
	}
	return have, nil
}

func readSysctl(root, path string) (string, error) {
	data, err := os.ReadFile(filepath.Join(root, path))
	return strings.TrimSpace(string(data)), err
}

// Sysctls returns one item that restores the sysctls recorded in file. It skips those that someone
// has changed since, and those for which needed returns true.
func Sysctls(file string, needed func(path string) bool) ([]Item, error) {
	return sysctls(procSys, file, needed)
}

func sysctls(root, file string, needed func(path string) bool) ([]Item, error) {
	recorded, err := readSettings(file)
	if err != nil {
		return nil, err
	}
	restore := map[string]string{} // includes unchanged values, which other writes may change as a side effect
	var changes []string
	for _, path := range slices.Sorted(maps.Keys(recorded)) {
		s := recorded[path]
		now, err := readSysctl(root, path)
		switch {
		case err != nil || needed(path): // an error means that the interface is gone
		case now == s.Before:
			restore[path] = s.Before
		case now == s.Wanted:
			restore[path] = s.Before
			changes = append(changes, strings.ReplaceAll(path, "/", ".")+"="+s.Before)
		}
	}
	if len(changes) == 0 {
		return nil, nil
	}
	return []Item{{
		Name:   "kernel settings, back to " + strings.Join(changes, " "),
		Remove: func(context.Context) error { return writeSysctls(root, restore) },
	}}, nil
}

// writeSysctls sets the values in two passes, because switching forwarding also changes
// per-interface settings.
func writeSysctls(root string, values map[string]string) error {
	var errs []error
	for range 2 {
		errs = nil
		for _, path := range slices.Sorted(maps.Keys(values)) {
			now, err := readSysctl(root, path)
			if err != nil || now == values[path] {
				continue
			}
			if err := os.WriteFile(filepath.Join(root, path), []byte(values[path]), 0); err != nil && !errors.Is(err, fs.ErrNotExist) {
				errs = append(errs, fmt.Errorf("set %s back to %s: %w", strings.ReplaceAll(path, "/", "."), values[path], err))
			}
		}
	}
	return errors.Join(errs...)
}
