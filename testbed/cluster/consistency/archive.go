package consistency

import (
	"archive/tar"
	"compress/gzip"
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/mootkube/moot/testbed/harness"
)

// storeDir is where a node has its store.
const storeDir = "/var/lib/moot/store"

// Archive powers off all nodes and writes their logs and stores to a file, together with any
// recorded client calls.
func Archive(ctx context.Context, b *harness.Bed, file string) (err error) {
	if err := b.Crash(ctx, b.Nodes...); err != nil {
		return err
	}
	f, err := os.OpenFile(file, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600) // Secrets are in it
	if err != nil {
		return err
	}
	packed := gzip.NewWriter(f)
	w := tar.NewWriter(packed)
	defer func() { err = errors.Join(err, w.Close(), packed.Close(), f.Close()) }()
	for _, node := range b.Nodes {
		var log strings.Builder
		if err := b.Logs(ctx, node, &log, false); err != nil {
			return err
		}
		if err := w.WriteHeader(&tar.Header{Name: node + ".log", Mode: 0o600, Size: int64(log.Len())}); err != nil {
			return err
		}
		if _, err := w.Write([]byte(log.String())); err != nil {
			return err
		}
		if err := addDir(w, node, b.File(node, storeDir)); err != nil {
			return err
		}
	}
	if b.Options.Logs == "" {
		return nil
	}
	return addDir(w, "history", b.Options.Logs)
}

// addDir adds the files of a directory to the archive under name.
func addDir(w *tar.Writer, name, dir string) error {
	return filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || !d.Type().IsRegular() {
			return err
		}
		rel, err := filepath.Rel(dir, path)
		if err != nil {
			return err
		}
		data, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		if err := w.WriteHeader(&tar.Header{Name: filepath.ToSlash(filepath.Join(name, rel)), Mode: 0o600, Size: int64(len(data))}); err != nil {
			return err
		}
		_, err = w.Write(data)
		return err
	})
}
