package runtime

import (
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"embed"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/mootkube/moot/node/atomicfile"
)

// make build puts the gzipped helper binary here. After go install it is missing.
//
//go:embed all:embedded
var embedded embed.FS

const (
	shimAsset = "embedded/moot-shim.gz"

	// shimName is the file name by which containerd finds the shim in PATH.
	shimName = "containerd-shim-runc-v2"
	// pluginName is the file name by which a network configuration finds the
	// network plugin.
	pluginName = "moot"
)

// ErrNoHelper means that no helper binary is embedded and Config.Helper is empty.
var ErrNoHelper = errors.New("built without the helper binary: run make build")

// HasHelper reports whether the helper binary was built into this program.
func HasHelper() bool {
	_, err := fs.Stat(embedded, shimAsset)
	return err == nil
}

// unpackHelper writes the helper binary as <dir>/<content hash>/<shimName> and returns that path.
// An existing file is kept, since it was written atomically.
func unpackHelper(dir string) (string, error) {
	packed, err := embedded.ReadFile(shimAsset)
	if err != nil {
		return "", fmt.Errorf("unpack helper binary: %w", err)
	}
	plain, err := gzip.NewReader(bytes.NewReader(packed))
	if err != nil {
		return "", fmt.Errorf("unpack helper binary: %w", err)
	}
	return installHelper(dir, sha256.Sum256(packed), plain)
}

// copyHelper is like unpackHelper, but installs program instead of the embedded binary.
func copyHelper(dir, program string) (string, error) {
	sum, err := hashFile(program)
	if err != nil {
		return "", fmt.Errorf("copy helper binary: %w", err)
	}
	f, err := os.Open(program)
	if err != nil {
		return "", fmt.Errorf("copy helper binary: %w", err)
	}
	defer func() { _ = f.Close() }()
	return installHelper(dir, sum, f)
}

func installHelper(dir string, sum [sha256.Size]byte, content io.Reader) (string, error) {
	path := filepath.Join(dir, hex.EncodeToString(sum[:8]), shimName)
	if _, err := os.Stat(path); err == nil {
		return path, nil
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return "", fmt.Errorf("create helper directory: %w", err)
	}
	if err := atomicfile.Copy(path, content, 0o755); err != nil {
		return "", fmt.Errorf("write helper binary: %w", err)
	}
	return path, nil
}

// installPlugin installs the helper as a network plugin. It uses a hard link or a copy, so that a
// container that mounts only that directory can run it too.
func installPlugin(helper, dir string) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return fmt.Errorf("create network plugin directory: %w", err)
	}
	path := filepath.Join(dir, pluginName)
	same, err := sameFile(helper, path)
	if err != nil {
		return fmt.Errorf("compare network plugin: %w", err)
	}
	if same {
		return nil
	}
	linked := path + ".new"
	if err := os.Remove(linked); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("install network plugin: %w", err)
	}
	if os.Link(helper, linked) == nil {
		if err := os.Rename(linked, path); err != nil {
			return fmt.Errorf("install network plugin: %w", err)
		}
		return nil
	}
	f, err := os.Open(helper)
	if err != nil {
		return fmt.Errorf("install network plugin: %w", err)
	}
	defer func() { _ = f.Close() }()
	if err := atomicfile.Copy(path, f, 0o755); err != nil {
		return fmt.Errorf("install network plugin: %w", err)
	}
	return nil
}

// sameFile compares by identity, then by size and content.
func sameFile(a, b string) (bool, error) {
	ai, err := os.Stat(a)
	if err != nil {
		return false, err
	}
	bi, err := os.Stat(b)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	if os.SameFile(ai, bi) {
		return true, nil
	}
	if ai.Size() != bi.Size() {
		return false, nil
	}
	ah, err := hashFile(a)
	if err != nil {
		return false, err
	}
	bh, err := hashFile(b)
	return ah == bh, err
}

func hashFile(path string) (sum [sha256.Size]byte, err error) {
	f, err := os.Open(path)
	if err != nil {
		return sum, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	h := sha256.New()
	if _, err := io.Copy(h, f); err != nil {
		return sum, err
	}
	return [sha256.Size]byte(h.Sum(nil)), nil
}

// removeUnusedHelpers deletes other versions of the helper, unless a process runs them or a
// container needs them for its cleanup.
func removeUnusedHelpers(current, runDir, procDir string) error {
	base := filepath.Dir(filepath.Dir(current))
	versions, err := os.ReadDir(base)
	if err != nil {
		return fmt.Errorf("list helper binaries: %w", err)
	}
	if len(versions) < 2 {
		return nil
	}
	used, err := helpersInUse(runDir, procDir)
	if err != nil {
		return err
	}
	used[current] = true
	var errs []error
	for _, v := range versions {
		dir := filepath.Join(base, v.Name())
		if !used[filepath.Join(dir, shimName)] {
			errs = append(errs, os.RemoveAll(dir))
		}
	}
	return errors.Join(errs...)
}

// helpersInUse returns the binaries of running processes and those in containers' shim records.
func helpersInUse(runDir, procDir string) (map[string]bool, error) {
	used := map[string]bool{}
	exes, err := filepath.Glob(filepath.Join(procDir, "[0-9]*", "exe"))
	if err != nil {
		return nil, err
	}
	for _, exe := range exes {
		if target, err := os.Readlink(exe); err == nil { // it may have ended
			used[target] = true
		}
	}
	records, err := filepath.Glob(filepath.Join(runDir, "io.containerd.runtime.v2.task", "*", "*", "shim-binary-path"))
	if err != nil {
		return nil, err
	}
	for _, record := range records {
		data, err := os.ReadFile(record)
		if err != nil {
			return nil, fmt.Errorf("read shim record: %w", err)
		}
		used[strings.TrimSpace(string(data))] = true
	}
	return used, nil
}
