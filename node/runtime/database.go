package runtime

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	bolt "go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"
)

// lockWait is how long to wait for another process to unlock a database. A daemon that was just
// killed needs less.
const lockWait = 2 * time.Second

// checkDatabases opens containerd's databases to give a clear error. containerd itself would hang,
// or fail in some dependent plugin. An empty file is fine: containerd initializes it.
func checkDatabases(root string) error {
	files, err := filepath.Glob(filepath.Join(root, "*", "*.db"))
	if err != nil {
		return err
	}
	for _, file := range files {
		if fi, err := os.Stat(file); err != nil || fi.Size() == 0 {
			continue
		}
		db, err := bolt.Open(file, 0o600, &bolt.Options{ReadOnly: true, Timeout: lockWait})
		if errors.Is(err, bolterrors.ErrTimeout) {
			return fmt.Errorf("open %s: another process uses it: stop the other daemon on this data directory", file)
		}
		if err != nil {
			return fmt.Errorf("open %s: %w: move %s away while no pod runs, and images are loaded again", file, err, root)
		}
		if err := db.Close(); err != nil {
			return fmt.Errorf("close %s: %w", file, err)
		}
	}
	return nil
}
